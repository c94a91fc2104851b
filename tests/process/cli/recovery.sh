# shellcheck shell=bash
# The hosts and disasters for docs/recovery.md, whose blocks recovery.rs appends. A host is a folder in machines/, named by its address.
set -e
export TOP=$PWD
trap 'echo "failed: $BASH_COMMAND"' ERR
trap 'code=$?; crash_machines machines/*; ((code == 0)) || tail -n 8 machines/*/log' EXIT

ssh() { # -n root@HOST COMMAND
    MACHINE=$TOP/machines/${2#root@}
    (eval "$(with_local_paths <<<"$3")")
}

scp() { # -r FILES root@HOST:FOLDER
    local target=${*: -1}
    target=machines/${target#root@}
    mkdir -p "${target/:/}"
    cp "${@:1:$#-1}" "${target/:/}"
}

with_local_paths() { sed -E "s#/(etc|var/lib)/sterna#$MACHINE&#g; s#/usr/bin/##"; }
unit() { sed -n "s/^$1=//p" "$TOP/sterna.service" | with_local_paths; }

systemctl() {
    case $1 in
    stop) end_node TERM "$MACHINE" ;;
    start | enable) [[ -f $MACHINE/pid ]] || start_node ;;
    restart) end_node TERM "$MACHINE" && start_node ;;
    *) return 1 ;;
    esac
}

# Runs the command of the real unit.
start_node() (
    for folder in $(unit StateDirectory); do mkdir -p "$MACHINE/var/lib/$folder"; done
    while read -r variable; do export "${variable?}"; done < <(unit Environment && cat "$(unit EnvironmentFile)")

    eval "exec $(unit ExecStart)" >>"$MACHINE/log" 2>&1 &
    echo $! >"$MACHINE/pid"
)

end_node() { # signal, machine
    [[ -f $2/pid ]] || return 0
    local pid
    pid=$(<"$2/pid")
    rm "$2/pid"

    kill "-$1" "$pid" || return 0
    while grep -qs '^State:.[^Z]' "/proc/$pid/task/"*/status; do command sleep 0.02; done
}

mount() { rm -r "$1" && mv "$MACHINE/volume" "$1"; }
sleep() { command sleep 0.2; }

crash_machines() { for machine; do end_node KILL "$machine"; done; }
crash() { for host in $(hosts "$1"); do crash_machines "machines/$host"; done; }
lose_disks() { crash "$1" && on "$1" 'rm -r /var/lib/sterna'; }
lose_machines() { lose_disks "$1" && on "$1" 'rm -r /etc/sterna /var/lib/sterna-roster'; }

await_output() { # text, arguments of sterna
    until [[ $(sterna "${@:2}" 2>&1) == *"$1"* ]]; do sleep; done
}

expect_value() { # node, value, arguments of `sterna get`
    use "$1"
    [[ $(sterna get "${@:3}") == "$2" ]]
}

delete_entries() { # names of regions or keyspaces, topology file
    awk -v RS= -v ORS='\n\n' "!/\"($1)[\"-]/" "$2" >edited
    mv edited "$2"
}

before_before_you_begin() {
    # No other test has these addresses.
    region() { echo "--region=$1=127.55.$2.1,127.55.$2.2,127.55.$2.3"; }
    sterna init "$(region us-east 1)" "$(region eu-west 2)" "$(region ap-northeast 3)" --partitions 1 --port-offset "$OFFSET"

    delete_entries 'siblings|redis|tables' sterna-cluster/topology.toml
    printf '\n[[keyspace]]\nname = "orders"\nmerge = "lww"\nregions = ["eu-west"]\n' >>sterna-cluster/topology.toml
    sterna init --add
    cp sterna-cluster/topology.toml first.toml
}
after_before_you_begin() {
    copy_folders '[^ ]+'
    on '[^ ]+' 'systemctl start sterna'
    use eu-west-1
    await '[^ ]+'

    sterna put greeting hello --consistency all_regions
    sterna put order:1 tea --keyspace orders
    sterna backup backups
    on '[^ ]+' 'until test -s /var/lib/sterna-roster/roster; do sleep; done'
}

before_a_node_is_lost() { lose_machines us-east-2; }
after_a_node_is_lost() { expect_value us-east-2 hello greeting --consistency eventual; }

before_a_region_has_lost_a_majority_of_its_disks() { lose_machines 'us-east-2|us-east-3'; }
after_a_region_has_lost_a_majority_of_its_disks() {
    expect_value us-east-3 hello greeting
    on us-east-1 '! grep recover /etc/sterna/node.env'
}

before_a_region_has_lost_all_its_disks() { lose_disks us-east; }
after_a_region_has_lost_all_its_disks() { expect_value us-east-1 hello greeting; }

start_eu_without_its_orders() {
    on eu-west 'systemctl start sterna'
    use eu-west-1
    await_output 'had data in eu-west' status
    await eu-west
}

before_a_volume_is_missing() {
    crash eu-west
    on eu-west "mv /var/lib/sterna \$MACHINE/volume"
    start_eu_without_its_orders
    sterna put meanwhile kept --consistency all_regions
}
after_a_volume_is_missing() {
    expect_value eu-west-1 tea order:1 --keyspace orders
    expect_value eu-west-1 kept meanwhile
}

before_a_keyspace_has_lost_all_its_disks() {
    lose_disks eu-west
    start_eu_without_its_orders
}
after_a_keyspace_has_lost_all_its_disks() { expect_value eu-west-2 tea order:1 --keyspace orders; }

# The region founds a cluster with a file that lists only itself, at addresses where the others do not find it.
before_two_clusters_have_met() {
    lose_machines ap-northeast
    copy_folders ap-northeast
    delete_entries 'us-east|eu-west' first.toml
    on ap-northeast "sed '/^peer/s/127.55.3/127.55.4/' first.toml >/etc/sterna/topology.toml && systemctl start sterna"
    use ap-northeast-1
    await ap-northeast
    sterna put city Tokyo

    crash ap-northeast
    on ap-northeast 'cp first.toml /etc/sterna/topology.toml && systemctl start sterna'
    await_output 'serves no clients' status
}
after_two_clusters_have_met() {
    expect_value eu-west-1 Tokyo city
    expect_value ap-northeast-1 hello greeting
}

before_a_region_is_lost() {
    lose_machines ap-northeast
    export EDITOR='delete_entries ap-northeast'
}
after_a_region_is_lost() { sterna put regions two --consistency all_regions; }

# The home is lost as soon as a growth has begun. Whatever stage that has reached, it must end.
before_the_home_region_is_lost() {
    sterna keyspace grow default --partitions 2 --yes &
    use eu-west-1
    await_output grow topology history

    lose_machines us-east
    wait
    export EDITOR='delete_entries us-east'
}
after_the_home_region_is_lost() {
    sterna topology status
    expect_value eu-west-1 two regions
}

before_a_cluster_is_lost() {
    old_token=$(sterna token create --name shop --read)
    sterna backup backups
    lose_disks eu-west
}
after_a_cluster_is_lost() {
    expect_value eu-west-3 Tokyo city
    expect_value eu-west-3 tea order:1 --keyspace orders
    [[ $(env -u STERNA_CLIENT_CERT STERNA_TOKEN="$old_token" sterna get city) == Tokyo ]]
}
