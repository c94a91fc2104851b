//! Clients that hang up while they wait for a slow disk. `src/core/node/tests/hang_ups.rs` tests the rules.

use crate::harness::{ProcessCluster, REDIS_KEYSPACE, topology, until, with_ports};

/// The disk needs 7.5 seconds for their values.
const CLIENTS: usize = 150;
/// It needs over a second for the values of so many, so the others have then waited, too.
const SERVED: usize = 40;

#[tokio::test(flavor = "multi_thread")]
async fn an_overloaded_node_drops_only_the_commands_of_clients_that_have_given_up() {
    let text = topology("hang-ups", &[("us", 1)]) + REDIS_KEYSPACE;
    let mut cluster = ProcessCluster::new(&with_ports(&text, &["redis"]));
    let mut serve = cluster.serve("us-1");
    serve.env("STERNA_EMULATED_DISK", cluster.path("disk"));
    cluster.spawn("us-1", serve);
    cluster.ready_all(&["us-1"]).await;

    // A megabyte takes a second.
    cluster.write("disk", "0 1000000");
    let value = "v".repeat(50_000);
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        let mut client = cluster.redis("us-1");
        client.send(&format!("SET {number} {value}")).unwrap();
        clients.push(client);
    }

    cluster.redis("us-1").send("SET forgotten 1").unwrap();
    let mut patient = cluster.redis("us-1");
    patient.send("SET awaited 1").unwrap();

    // A node that finds many connections waiting reads them in any order, so the first clients may be served last.
    let served = || clients.iter().filter(|it| it.has_reply()).count();
    until("some clients are served", async || served() >= SERVED).await;
    for client in clients.iter_mut().filter(|it| it.has_reply()) {
        assert_eq!(client.receive(), "OK");
    }
    drop(clients);

    assert_eq!(patient.receive(), "OK");
    until(
        "the write of the client that closed at once has run",
        async || patient.call("EXISTS forgotten") == "1",
    )
    .await;

    let shed = || cluster.metric("us-1", "sterna_shed_requests_total ");
    until("commands are dropped", async || shed() > 0.0).await;
    let keys: usize = patient.call("DBSIZE").parse().unwrap();
    assert!(keys < CLIENTS, "{keys}");
}
