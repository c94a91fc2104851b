//! Certificate files that are replaced one by one, or by the wrong ones, while a node runs.

use std::fs;

use crate::harness::{ProcessCluster, topology, until};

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
