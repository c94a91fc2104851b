//! The directory of a cluster: which files it has, and what is in them. `docs/configuration.md` shows it.

use std::path::{self, Path, PathBuf};
use std::time::UNIX_EPOCH;

use sterna_command::text_file::read_text;
use sterna_command::{CommandError, Result};
use sterna_net::{Identity, Pem, Subject, make_certificate};
use sterna_placement::Topology;

use super::output::Output;
use crate::cli::cert::{
    CLIENT_HOSTS, NodeCertOptions, cannot_certify, certificate_files, host_of, node_subjects, now,
};

/// The name of the first administrator.
const ADMIN: &str = "admin";

pub(super) struct Folder<'a> {
    pub(super) dir: &'a Path,
}

/// The names of the nodes whose hosts need files.
#[derive(Default)]
pub(super) struct Changes {
    /// Nodes that get their first folder.
    pub(super) new: Vec<String>,
    /// Nodes whose certificate is replaced.
    pub(super) certified: Vec<String>,
}

/// A path as one word for a shell.
pub(super) fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_plain = |c: char| c.is_alphanumeric() || "/._-".contains(c);
    if text.chars().all(is_plain) {
        text.into_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

impl Folder<'_> {
    pub(super) fn topology(&self) -> PathBuf {
        self.dir.join("topology.toml")
    }

    pub(super) fn certs(&self) -> PathBuf {
        self.dir.join("certs")
    }

    pub(super) fn admin_env(&self) -> PathBuf {
        self.dir.join("admin.env")
    }

    pub(super) fn node(&self, name: &str) -> PathBuf {
        self.dir.join("nodes").join(name)
    }

    pub(super) fn has_certificate(&self, name: &str) -> bool {
        self.certs().join(format!("{name}.pem")).exists()
    }

    /// Builds the files of the directory for a topology, and lists the nodes that they change. Valid certificates are kept.
    pub(super) fn files(
        &self,
        text: &str,
        topology: &Topology,
        ca: &Pem,
        options: &NodeCertOptions,
    ) -> Result<(Output, Changes)> {
        let mut output = Output::new(self.dir);
        if !self.has_certificate("ca") {
            // Keeps the keys out of Git if the directory is inside a repository.
            output.add(self.dir.join(".gitignore"), "*.key\n");
            output.add(self.certs().join("ca.key"), &ca.key);
            output.add(self.certs().join("ca.pem"), &ca.certificate);
        }
        let client_hosts = options.client_hosts(&self.certs())?;
        if options.names_client_hosts() {
            let lines = client_hosts.join("\n") + "\n";
            output.add(self.certs().join(CLIENT_HOSTS), &lines);
        }
        let certify = |output: &mut Output, name: &str, subject: &Subject| {
            let pem = make_certificate(now(), ca, subject, options.days).map_err(cannot_certify)?;
            add_pem(output, &self.certs(), name, &pem).map(|()| pem)
        };
        if !self.has_certificate(ADMIN) {
            let subject = Subject::Admin {
                cluster: topology.cluster.clone(),
                name: ADMIN.to_owned(),
            };
            certify(&mut output, ADMIN, &subject)?;
        }
        let mut changes = Changes::default();
        for (name, subject) in node_subjects(topology, &client_hosts) {
            let kept = self.has_certificate(name).then(|| self.read_pem(name));
            let pem = if let Some(pem) = kept.transpose()?.filter(|pem| is_valid(pem, ca, &subject))
            {
                pem
            } else {
                if self.has_certificate(name) {
                    changes.certified.push(name.to_owned());
                }
                certify(&mut output, name, &subject)?
            };
            let folder = self.node(name);
            add_pem(&mut output, &folder.join("certs"), name, &pem)?;
            output.add(folder.join("certs/ca.pem"), &ca.certificate);
            output.add(folder.join("topology.toml"), text);
            // The operator may have added options.
            if !folder.join("node.env").exists() {
                let env = format!("STERNA_NODE={name}\nSTERNA_OPTIONS=--secure\n");
                output.add(folder.join("node.env"), &env);
                changes.new.push(name.to_owned());
            }
        }
        let hosts =
            (topology.nodes()).map(|node| format!("{} {}\n", node.name, host_of(&node.peer)));
        output.add(self.dir.join("hosts"), &hosts.collect::<String>());
        output.add(self.admin_env(), &self.admin_variables(topology)?);
        output.add(self.topology(), text);
        Ok((output, changes))
    }

    fn read_pem(&self, name: &str) -> Result<Pem> {
        let (certificate, key) = certificate_files(&self.certs(), name)?;
        Ok(Pem {
            certificate: read_text(&certificate)?,
            key: read_text(&key)?,
        })
    }

    fn admin_variables(&self, topology: &Topology) -> Result<String> {
        let certs = path::absolute(self.certs()).map_err(CommandError::file("find", self.dir))?;
        let first = topology.nodes().next().map_or("", |node| &node.http);

        let mut all = Vec::new();
        for region in &topology.regions {
            let nodes = region.nodes.iter();
            all.extend(nodes.map(|node| format!("{}=https://{}", region.name, node.http)));
        }
        let all = all.join(",");

        Ok(format!(
            "# Makes the commands of this shell those of the administrator. `sterna init --add` writes this file anew.\n\
             export STERNA_ENDPOINT='https://{first}'\nexport STERNA_CA={}\nexport STERNA_CLIENT_CERT={}\n\
             # While STERNA_ENDPOINT is the first of these nodes, the others stand in for it if it is down.\n\
             export STERNA_ENDPOINTS='{all}'\n",
            quoted(&certs.join("ca.pem")),
            quoted(&certs.join(format!("{ADMIN}.pem"))),
        ))
    }
}

/// Whether a certificate is valid now, for the node's name and all its hosts.
fn is_valid(pem: &Pem, ca: &Pem, subject: &Subject) -> bool {
    let identity = Identity::from_pem(&ca.certificate, &pem.certificate, &pem.key);
    let (Ok(identity), Subject::Node(name, hosts)) = (identity, subject) else {
        return false;
    };
    let since_1970 = now().duration_since(UNIX_EPOCH).unwrap_or_default();
    identity.check(since_1970.as_secs()).is_ok()
        && identity.name() == name
        && hosts.iter().all(|host| identity.is_valid_for(host))
}

fn add_pem(output: &mut Output, dir: &Path, name: &str, pem: &Pem) -> Result<()> {
    let (certificate, key) = certificate_files(dir, name)?;
    output.add(key, &pem.key);
    output.add(certificate, &pem.certificate);
    Ok(())
}
