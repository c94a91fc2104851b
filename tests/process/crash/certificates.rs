//! Certificate files that are replaced one by one, or by the wrong ones, while a node runs.

use std::fs;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use sterna_client::Credentials;
use sterna_net::{PeerName, Subject, make_ca, make_certificate};

use crate::harness::{ProcessCluster, topology, topology_with, until, with_ports};

const NODE: &str = "eu-1";
const OTHER: &str = "us-1";

/// Two nodes. `own` has the files of one of them.
struct Run {
    cluster: ProcessCluster,
}

impl Run {
    fn start(&mut self, node: &str) {
        let certs = if node == NODE { "own" } else { "certs" };
        let command = self.cluster.serve_with(node, "topology.toml", certs);
        self.cluster.spawn(node, command);
    }

    fn copy(&self, from: &str, files: &[&str]) {
        for file in files {
            let from = self.cluster.path(from).join(file);
            fs::copy(from, self.cluster.path("own").join(file)).unwrap();
        }
    }

    /// Waits until `sterna status` has this warning, or none about certificates.
    async fn warned(&self, wanted: Option<&str>) {
        let client = self.cluster.client(NODE);
        until(&format!("the warning is {wanted:?}"), async || {
            let warnings = client.status().await.map(|status| status.warnings);
            warnings.is_ok_and(|found| match wanted {
                Some(wanted) => found.iter().any(|warning| warning.contains(wanted)),
                None => !found.iter().any(|warning| warning.contains(".pem")),
            })
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_keeps_its_certificate_until_all_new_files_fit() {
    let text = topology("fit", &[("us", 1), ("eu", 1)]);
    let mut run = Run {
        cluster: ProcessCluster::new(&text),
    };
    let pair = ["eu-1.pem", "eu-1.key"];
    fs::create_dir(run.cluster.path("own")).unwrap();
    run.copy("certs", &["ca.pem"]);
    run.copy("certs", &pair);
    run.start(NODE);
    run.start(OTHER);
    run.cluster.ready(NODE, 1).await;

    run.cluster.certify("topology.toml", "certs");
    run.copy("certs", &pair[..1]);
    run.warned(Some("eu-1.key is not the key of eu-1.pem"))
        .await;
    run.copy("certs", &pair[1..]);
    run.warned(None).await;
    let renewals = |run: &Run| {
        let log = run.cluster.log(NODE);
        log.matches("using the new certificates").count()
    };
    assert_eq!(renewals(&run), 1);

    run.cluster.certify("topology.toml", "other");
    run.copy("other", &pair);
    let other_ca = "eu-1.pem is not valid under the CA in ca.pem";
    run.warned(Some(other_ca)).await;
    // The node has not used them, so a new connection succeeds.
    run.cluster.kill(&[OTHER]);
    run.start(OTHER);
    run.cluster.ready(OTHER, 1).await;
    assert_eq!(renewals(&run), 1);
    assert_eq!(run.cluster.log(NODE).matches(other_ca).count(), 1);

    // It starts with them nevertheless, as nothing else is there.
    run.cluster.kill(&[NODE]);
    run.start(NODE);
    run.warned(Some(other_ca)).await;
    run.copy("certs", &pair);
    run.cluster.ready(NODE, 1).await;
    run.warned(None).await;
}

/// A client that trusts one CA, and does not tell the server which.
fn trusting(ca: &str) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(ca.as_bytes()).unwrap())
        .unwrap();

    let provider = rustls::crypto::aws_lc_rs::default_provider();
    ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth()
}

fn connects(config: &ClientConfig, host: &'static str, address: &str) -> bool {
    let tls = ClientConnection::new(Arc::new(config.clone()), host.try_into().unwrap());
    tls.unwrap()
        .complete_io(&mut TcpStream::connect(address).unwrap())
        .is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_certificate_locks_nobody_out_and_its_end_is_watched() {
    const PUBLIC: &str = "db.example.com";
    const OWN: &str = "us-1.us.both.sterna";
    const IP: &str = "127.0.0.1";
    let keyspace = "[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\npartitions = 1\n";
    let text = topology_with("both", &[("us", 1)], "", keyspace);
    let cluster =
        ProcessCluster::launch_with(&with_ports(&text, &["redis", "redis_cluster"]), "--secure")
            .await;
    let node = cluster.topology.node_named(OTHER).unwrap();
    let ports = [
        &node.http,
        node.redis.as_ref().unwrap(),
        node.redis_cluster.as_ref().unwrap(),
    ];
    let now = UNIX_EPOCH.elapsed().unwrap();
    let ca = make_ca(UNIX_EPOCH + now, "public").unwrap();
    let install = async |hosts: &[&str], days: u32| {
        let name = PeerName {
            cluster: "public".into(),
            region: "r".into(),
            node: "n".into(),
        };
        let subject = Subject::Node(name, hosts.iter().copied().map(String::from).collect());
        let pem = make_certificate(UNIX_EPOCH + now, &ca, &subject, days).unwrap();
        cluster.write("certs/http.key", pem.key);
        cluster.write("certs/http.pem", pem.certificate);
        let end = now.as_secs() + u64::from(days) * 86_400;
        until("the node shows the end of the certificate", async || {
            let status = cluster.succeed(OTHER, "status --json");
            status.contains(&format!("\"http_certificate_expires_seconds\":{end}"))
                && status.contains("http.pem expires") == (days < 7)
        })
        .await;
    };
    let (public, own) = (
        trusting(&ca.certificate),
        trusting(&cluster.read("certs/ca.pem")),
    );
    let mut without_sni = public.clone();
    without_sni.enable_sni = false;
    let credentials = Credentials {
        ca: Some(cluster.path("certs/ca.pem")),
        ..Credentials::default()
    };
    let sterna = credentials.tls().unwrap();

    install(&[PUBLIC], 3).await;
    for port in ports {
        assert!(connects(&public, PUBLIC, port) && connects(&own, OWN, port));
        assert!(connects(&sterna, IP, port) && !connects(&sterna, PUBLIC, port));
    }
    assert!(connects(&own, IP, ports[0]) && connects(&without_sni, PUBLIC, ports[1]));

    // Now both certificates have the same names.
    install(&[OWN, IP], 90).await;
    for (port, host) in ports.into_iter().flat_map(|port| [(port, OWN), (port, IP)]) {
        assert!(connects(&public, host, port) && connects(&sterna, host, port));
    }
    cluster.succeed(OTHER, "verify");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_without_a_server_name_gets_the_default_certificate() {
    const PUBLIC: &str = "db.example.com";
    let now = UNIX_EPOCH + UNIX_EPOCH.elapsed().unwrap();
    let ca = make_ca(now, "public").unwrap();
    let name = PeerName {
        cluster: "public".into(),
        region: "r".into(),
        node: "n".into(),
    };
    let pem = make_certificate(now, &ca, &Subject::Node(name, vec![PUBLIC.into()]), 90).unwrap();
    let mut proxy = trusting(&ca.certificate);
    proxy.enable_sni = false;

    let mut cluster = ProcessCluster::new(&topology("proxy", &[("us", 1)]));
    cluster.succeed(
        OTHER,
        "cert client --certs certs --name ada --cluster proxy",
    );
    cluster.write("certs/http.key", &pem.key);
    cluster.write("certs/http.pem", &pem.certificate);
    let by_address = trusting(&cluster.read("certs/ca.pem"));
    let address = cluster.endpoint(OTHER);

    for (options, is_public) in [
        ("--secure", false),
        ("--secure --default-certificate public", true),
        ("--secure --default-certificate node", false),
    ] {
        cluster.options = options;
        cluster.start(OTHER);
        cluster.retry(OTHER, "status").await;

        assert_eq!(connects(&proxy, PUBLIC, &address), is_public, "{options}");
        assert_eq!(connects(&by_address, "127.0.0.1", &address), !is_public);
        cluster.stop(OTHER).await;
    }
}
