//! `sterna cert`: creates the certificates with which nodes and administrators authenticate.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::{Args, Subcommand};
use sterna_command::text_file::read_text;
use sterna_command::topology_file::load_topology;
use sterna_command::{CommandError, Exit, Result};
use sterna_net::{
    CertError, Identity, IdentityError, PeerName, Pem, Subject, make_ca, make_certificate,
};
use sterna_placement::Topology;

/// The file beside the certificates that remembers `--client-host`, one host a line.
pub(super) const CLIENT_HOSTS: &str = "client-hosts";

/// What to do with certificates.
#[derive(Subcommand, Debug)]
pub(super) enum CertCommand {
    /// Make the cluster's CA: ca.pem, and ca.key, which must stay secret
    Init {
        /// The directory for the files
        #[arg(long, value_name = "DIR")]
        certs: PathBuf,
        /// The name of the cluster, as in its topology file
        #[arg(long, value_name = "NAME")]
        cluster: String,
    },
    /// Make or renew certificates of nodes, signed by the CA
    Node(CertNodeArgs),
    /// Make a certificate for an administrator of the cluster, who may do everything
    Client {
        /// The directory with ca.pem and ca.key. It receives NAME.pem and NAME.key
        #[arg(long, value_name = "DIR")]
        certs: PathBuf,
        /// The name of the cluster, as in its topology file
        #[arg(long, value_name = "CLUSTER")]
        cluster: String,
        /// The name of the administrator, for the audit log
        #[arg(long, value_name = "NAME")]
        name: String,
        /// How many days the certificate is valid
        #[arg(long, default_value_t = 365)]
        days: u32,
    },
    /// Replace the CA, in two steps
    ///
    /// The first step makes a new CA; ca.pem then has both. Copy it to all nodes, applications, followers and administrators.
    /// Then make new certificates with `cert node` and `cert client`, and copy these. The second step, with --finish, removes the old
    /// CA from ca.pem. Copy that to all of them again. docs/access.md has the details.
    Rotate {
        /// The directory with ca.pem and ca.key
        #[arg(long, value_name = "DIR")]
        certs: PathBuf,
        /// The name of the cluster, as in its topology file
        #[arg(long, value_name = "NAME", required_unless_present = "finish")]
        cluster: Option<String>,
        /// All nodes and administrators have new certificates: remove the old CA from ca.pem
        #[arg(long)]
        finish: bool,
    },
}

/// Which certificates to make.
#[derive(Args, Debug)]
pub(super) struct CertNodeArgs {
    /// The directory with ca.pem and ca.key. It receives the new files
    #[arg(long, value_name = "DIR")]
    certs: PathBuf,
    /// The topology file
    #[arg(long, value_name = "FILE")]
    topology: PathBuf,
    /// The name of one node [default: all nodes]
    #[arg(long, value_name = "ID")]
    node: Option<String>,
    #[command(flatten)]
    options: NodeCertOptions,
}

/// What the certificates of nodes are valid for.
#[derive(Args, Debug)]
pub(super) struct NodeCertOptions {
    /// How many days the certificates are valid
    #[arg(long, default_value_t = 365)]
    pub(super) days: u32,
    /// Another host at which clients reach the nodes, such as a load balancer. The file `client-hosts` beside the
    /// certificates remembers it for later ones
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    client_host: Vec<String>,
}

/// The wall clock, for the dates in certificates.
#[expect(
    clippy::disallowed_methods,
    reason = "certificates are dated at the command line, not in a node's loop"
)]
pub(super) fn now() -> SystemTime {
    SystemTime::now()
}

/// The host of a `host:port`, without brackets.
pub(super) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    host.trim_matches(['[', ']'])
}

/// Whether only this machine can reach a host.
pub(super) fn is_loopback(host: &str) -> bool {
    let address: Result<IpAddr, _> = host.parse();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// A DNS name in lower case, or an IP address in its usual form and without brackets.
pub(super) fn parse_host(text: &str) -> Result<String, String> {
    if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    if text.ends_with('.') || rustls::pki_types::DnsName::try_from(text).is_err() {
        return Err(format!(
            "`{}` is no IP address and no DNS name: write a host without a port, such as 10.0.1.1 or db1.example",
            text.escape_debug()
        ));
    }
    Ok(text.to_ascii_lowercase())
}

impl CertCommand {
    pub(super) fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        match self {
            Self::Init { certs, cluster } => init(now(), certs, cluster, out)?,
            Self::Node(args) => args.run(out)?,
            Self::Client {
                certs,
                cluster,
                name,
                days,
            } => {
                let subject = Subject::Admin {
                    cluster: cluster.clone(),
                    name: name.clone(),
                };
                certify(now(), certs, name, &subject, *days, out)?;
            }
            Self::Rotate {
                certs,
                cluster,
                finish,
            } => rotate(now(), certs, cluster.as_deref().filter(|_| !finish), out)?,
        }
        Ok(Exit::Success)
    }
}

impl CertNodeArgs {
    fn run(&self, out: &mut dyn Write) -> Result<()> {
        let mut topology = load_topology(&self.topology)?;
        if let Some(wanted) = &self.node {
            for region in &mut topology.regions {
                region.nodes.retain(|node| node.name == *wanted);
            }
            if topology.nodes().next().is_none() {
                return Err(CommandError::usage(format!(
                    "{} has no node `{wanted}`",
                    self.topology.display()
                )));
            }
        }
        let client_hosts = self.options.client_hosts(&self.certs)?;
        for (name, subject) in node_subjects(&topology, &client_hosts) {
            certify(now(), &self.certs, name, &subject, self.options.days, out)?;
        }
        if self.options.names_client_hosts() {
            let lines = client_hosts.join("\n") + "\n";
            write_file(&self.certs.join(CLIENT_HOSTS), &lines, 0o644)?;
        }
        Ok(())
    }
}

impl NodeCertOptions {
    pub(super) fn names_client_hosts(&self) -> bool {
        !self.client_host.is_empty()
    }

    /// The hosts in the arguments, and those that the directory of the certificates remembers.
    pub(super) fn client_hosts(&self, dir: &Path) -> Result<Vec<String>> {
        let file = dir.join(CLIENT_HOSTS);
        let text = match File::open(&file).and_then(sterna_wire::text::read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            text => text.map_err(CommandError::file("read", &file))?,
        };
        let remembered = text.split_whitespace().map(str::to_owned);
        let hosts: BTreeSet<String> = remembered.chain(self.client_host.clone()).collect();
        Ok(hosts.into_iter().collect())
    }
}

/// The name of each node of a topology, and the subject of its certificate.
pub(super) fn node_subjects<'a>(
    topology: &'a Topology,
    client_hosts: &[String],
) -> Vec<(&'a str, Subject)> {
    let mut subjects = Vec::new();
    for region in &topology.regions {
        for node in &region.nodes {
            let name = PeerName {
                cluster: topology.cluster.clone(),
                region: region.name.clone(),
                node: node.name.clone(),
            };
            // Clients check the host that they connect to.
            let addresses = [node.http.as_str(), node.http_listen()].into_iter();
            let redis = node.redis.iter().chain(&node.redis_cluster);
            let addresses = addresses.chain(redis.map(String::as_str));
            let mut hosts: BTreeSet<&str> = addresses.map(host_of).collect();
            if hosts.iter().any(|host| is_loopback(host)) {
                hosts.insert("localhost");
            }
            hosts.extend(client_hosts.iter().map(String::as_str));
            let hosts = hosts.into_iter().map(str::to_owned).collect();
            subjects.push((node.name.as_str(), Subject::Node(name, hosts)));
        }
    }
    subjects
}

/// Makes the CA of a cluster. An existing one is never replaced.
pub(super) fn init(now: SystemTime, dir: &Path, cluster: &str, out: &mut dyn Write) -> Result<()> {
    let (certificate, key) = (dir.join("ca.pem"), dir.join("ca.key"));
    for path in [&certificate, &key] {
        if path.exists() {
            return Err(CommandError::usage(format!(
                "{} exists, and a new CA would invalidate all its certificates: choose another directory, or remove ca.pem \
                 and ca.key first",
                path.display()
            )));
        }
    }
    let ca = make_ca(now, cluster).map_err(cannot_certify)?;
    fs::create_dir_all(dir).map_err(CommandError::file("create", dir))?;
    write_secret(&key, &ca.key)?;
    fs::write(&certificate, &ca.certificate).map_err(CommandError::file("write", &certificate))?;
    writeln!(out, "wrote {} (goes to every node)", certificate.display())?;
    writeln!(out, "wrote {} (keep it off the nodes)", key.display())?;
    Ok(())
}

/// Makes a new CA for the cluster and keeps the certificate of the old one. Without `cluster`, removes the old one.
fn rotate(now: SystemTime, dir: &Path, cluster: Option<&str>, out: &mut dyn Write) -> Result<()> {
    let (certificate, key) = (dir.join("ca.pem"), dir.join("ca.key"));
    let text = read_text(&certificate)?;
    // The newest CA comes first in the file.
    let newest = text.split_inclusive("-----END CERTIFICATE-----").next();
    let text = match cluster {
        Some(cluster) => {
            let ca = make_ca(now, cluster).map_err(cannot_certify)?;
            write_secret(&key, &ca.key)?;
            ca.certificate + &text
        }
        None => newest.map_or_else(String::new, |newest| format!("{newest}\n")),
    };
    fs::write(&certificate, text).map_err(CommandError::file("write", &certificate))?;
    writeln!(out, "wrote {} (goes to every node)", certificate.display())?;
    if cluster.is_some() {
        writeln!(
            out,
            "when all nodes have it, make new certificates with `sterna cert node`, copy them, and then run this with --finish\n\
             applications, followers and administrators need it, too, before the nodes get their new certificates. Administrators need \
             new ones from `sterna cert client` before --finish"
        )?;
        return Ok(());
    }
    let since = now.duration_since(SystemTime::UNIX_EPOCH);
    let now = since.map_or(0, |since| since.as_secs());
    for entry in fs::read_dir(dir).map_err(CommandError::file("read", dir))? {
        let path = entry.map_err(CommandError::file("read", dir))?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        if path.extension().is_some_and(|extension| extension == "key")
            && let Ok(identity) = Identity::load(dir, &name)
            && let Err(error @ IdentityError::OtherCa { .. }) = identity.check(now)
        {
            writeln!(
                out,
                "do not copy ca.pem yet, unless this node no longer exists: {error}"
            )?;
        }
    }
    Ok(())
}

/// Makes or renews a certificate, in `<name>.pem` and `<name>.key`.
fn certify(
    now: SystemTime,
    dir: &Path,
    name: &str,
    subject: &Subject,
    days: u32,
    out: &mut dyn Write,
) -> Result<()> {
    let (certificate, key) = certificate_files(dir, name)?;
    let ca = read_ca(dir)?;
    let pem = make_certificate(now, &ca, subject, days).map_err(cannot_certify)?;
    write_secret(&key, &pem.key)?;
    fs::write(&certificate, &pem.certificate).map_err(CommandError::file("write", &certificate))?;
    writeln!(
        out,
        "wrote {} and {}, for {days} days. Its owner needs both, and ca.pem",
        certificate.display(),
        key.display()
    )?;
    Ok(())
}

/// The CA in a directory of certificates.
pub(super) fn read_ca(dir: &Path) -> Result<Pem> {
    let read = |file: &str| {
        let path = dir.join(file);
        if !path.exists() && dir.join("ca.pem").exists() {
            return Err(CommandError::usage(format!(
                "{} does not exist: bring it back from where you keep it. Only this key can make certificates for the cluster",
                path.display()
            )));
        }
        if !path.exists() {
            return Err(CommandError::usage(format!(
                "{} does not exist: make the cluster's CA first, with `sterna cert init --cluster NAME --certs {}`",
                path.display(),
                dir.display()
            )));
        }
        read_text(&path)
    };
    Ok(Pem {
        certificate: read("ca.pem")?,
        key: read("ca.key")?,
    })
}

/// The files for the certificate and the key of a node or an administrator.
pub(super) fn certificate_files(dir: &Path, name: &str) -> Result<(PathBuf, PathBuf)> {
    if name.eq_ignore_ascii_case("ca") {
        return Err(CommandError::usage(
            "ca.pem and ca.key are the files of the CA: give the node or administrator another name than `ca`",
        ));
    }
    Ok((
        dir.join(format!("{name}.pem")),
        dir.join(format!("{name}.key")),
    ))
}

/// Writes a file that only its owner can read.
fn write_secret(path: &Path, text: &str) -> Result<()> {
    write_file(path, text, 0o600)
}

/// Writes a file that has the permissions `mode` from its creation on.
pub(super) fn write_file(path: &Path, text: &str, mode: u32) -> Result<()> {
    let write = || -> io::Result<()> {
        if path.exists() {
            fs::remove_file(path)?;
        }
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(path)?;
        file.write_all(text.as_bytes())
    };
    write().map_err(CommandError::file("write", path))
}

pub(super) fn cannot_certify(error: CertError) -> CommandError {
    CommandError::other("make certificates", error)
}

pub(super) fn bad_certificate(error: IdentityError) -> CommandError {
    CommandError::other("certificate", error)
}

#[cfg(test)]
mod tests {

    use super::*;

    fn name(cluster: &str) -> PeerName {
        PeerName {
            cluster: cluster.to_owned(),
            region: "eu".to_owned(),
            node: "eu-1".to_owned(),
        }
    }

    fn certify(
        now: SystemTime,
        dir: &Path,
        name: &PeerName,
        days: u32,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let subject = Subject::Node(name.clone(), vec!["127.0.0.1".to_owned()]);
        super::certify(now, dir, &name.node, &subject, days, out)
    }

    #[test]
    fn files_make_an_identity_and_keys_are_secret() {
        let dir = tempfile::tempdir().unwrap();
        let (now, mut out) = (now(), Vec::new());
        init(now, dir.path(), "demo", &mut out).unwrap();
        certify(now, dir.path(), &name("demo"), 30, &mut out).unwrap();
        certify(now, dir.path(), &name("demo"), 60, &mut out).unwrap();
        let identity = Identity::load(dir.path(), "eu-1").unwrap();
        assert_eq!(identity.name(), &name("demo"));
        for key in ["ca.key", "eu-1.key"] {
            use std::os::unix::fs::PermissionsExt;
            let mode = fs::metadata(dir.path().join(key)).unwrap().permissions();
            assert_eq!(mode.mode() & 0o777, 0o600, "{key}");
        }
        assert!(String::from_utf8(out).unwrap().contains("ca.pem"));
    }

    #[test]
    fn without_a_ca_it_says_how_to_make_one() {
        let dir = tempfile::tempdir().unwrap();
        let error = certify(now(), dir.path(), &name("demo"), 30, &mut Vec::new());
        let words = error.unwrap_err().to_string();
        assert!(words.contains("sterna cert init"), "{words}");
    }

    #[test]
    fn during_a_rotation_both_cas_are_trusted() {
        let dir = tempfile::tempdir().unwrap();
        let (now, mut out) = (now(), Vec::new());
        let cas = || {
            let text = fs::read_to_string(dir.path().join("ca.pem")).unwrap();
            text.matches("BEGIN CERTIFICATE").count()
        };
        let fingerprint = || Identity::load(dir.path(), "eu-1").unwrap().fingerprint();
        init(now, dir.path(), "demo", &mut out).unwrap();
        certify(now, dir.path(), &name("demo"), 30, &mut out).unwrap();
        let before = fingerprint();
        rotate(now, dir.path(), Some("demo"), &mut out).unwrap();
        assert_eq!(cas(), 2);
        assert_ne!(fingerprint(), before);
        out.clear();
        rotate(now, dir.path(), None, &mut out).unwrap();
        assert_eq!(cas(), 1);
        let text = String::from_utf8(out.clone()).unwrap();
        assert!(
            text.contains("do not copy ca.pem yet") && text.contains("eu-1.pem"),
            "{text}"
        );
        // The remaining CA has signed the new certificate.
        certify(now, dir.path(), &name("demo"), 30, &mut out).unwrap();
    }

    #[test]
    fn ca_is_not_replaced_and_serves_its_own_cluster_only() {
        let dir = tempfile::tempdir().unwrap();
        let (now, mut out) = (now(), Vec::new());
        init(now, dir.path(), "demo", &mut out).unwrap();
        let again = init(now, dir.path(), "demo", &mut out).unwrap_err();
        assert!(again.to_string().contains("exists"), "{again}");
        let named_ca = PeerName {
            node: "ca".to_owned(),
            ..name("demo")
        };
        certify(now, dir.path(), &named_ca, 30, &mut out).unwrap_err();
        let other = certify(now, dir.path(), &name("other"), 30, &mut out).unwrap_err();
        assert!(other.to_string().contains("other"), "{other}");
    }
}
