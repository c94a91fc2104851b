//! Public keys (*recipients*) and secret keys (*identities*), from the command line and from the files of `age-keygen`.

#![expect(
    deprecated,
    reason = "X25519 keys are what age-keygen makes by default"
)]

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use age::{pq, x25519};
use aws_lc_rs::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::rand::SystemRandom;
use clap::Args;
use serde::{Deserialize, Serialize};
use sterna_command::{CommandError, Result};
use sterna_wire::text;

/// Of a longer public key, backups record only so many characters at each end. A post-quantum key has about 2,000.
const KEY_END_CHARS: usize = 32;
const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";

#[derive(Args, Clone, Debug)]
pub(crate) struct RecipientArgs {
    /// Encrypt for this public key of age-keygen, such as age1…. May be repeated: each secret key alone can then restore
    #[arg(long, value_name = "KEY")]
    recipient: Vec<String>,
    /// Encrypt for the public keys in this file, one in each line. May be repeated
    #[arg(long, value_name = "FILE")]
    recipients_file: Vec<PathBuf>,
    /// Write plain text, although the directory has encrypted backups
    #[arg(long, conflicts_with_all = ["recipient", "recipients_file"])]
    pub(crate) unencrypted: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct IdentityArgs {
    /// Decrypt with the secret keys in this file of age-keygen. May be repeated
    #[arg(long, value_name = "FILE")]
    identity: Vec<PathBuf>,
}

/// The public keys for which files are encrypted. Without any, files are plain.
#[derive(Clone, Default)]
pub(crate) struct Recipients {
    keys: Vec<Arc<dyn age::Recipient + Send + Sync>>,
    pub(crate) names: PublicKeys,
}

/// Secret keys.
#[derive(Default)]
pub(crate) struct Identities {
    keys: Vec<Box<dyn age::Identity + Send + Sync>>,
    names: PublicKeys,
}

/// Names public keys. A backup records its recipients, so that a wrong secret can be told from damage.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PublicKeys(BTreeSet<String>);

impl RecipientArgs {
    pub(crate) fn load(&self) -> Result<Recipients> {
        let mut recipients = Recipients::default();
        for text in &self.recipient {
            let added = recipients.add(text.trim());
            added.map_err(|why| CommandError::usage(format!("--recipient {why}")))?;
        }
        for path in &self.recipients_file {
            read_keys(path, |line| recipients.add(line))?;
        }

        let names = &recipients.names.0;
        let post_quantum = names.iter().filter(|it| it.starts_with("age1pq1")).count();
        if post_quantum != 0 && post_quantum != names.len() {
            return Err(CommandError::usage(
                "age does not mix post-quantum keys (age1pq1…) with others, which would weaken them: give keys of one kind",
            ));
        }
        Ok(recipients)
    }
}

impl IdentityArgs {
    pub(crate) fn load(&self) -> Result<Identities> {
        let mut identities = Identities::default();
        for path in &self.identity {
            read_keys(path, |line| identities.add(line))?;
        }
        Ok(identities)
    }
}

impl Recipients {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &dyn age::Recipient> {
        self.keys
            .iter()
            .map(|key| -> &dyn age::Recipient { &**key })
    }

    /// The error does not repeat the text, which may be a secret.
    fn add(&mut self, text: &str) -> Result<(), &'static str> {
        // This is how age-keygen prints it.
        let text = text.trim_start_matches("Public key:").trim_start();

        if let Ok(key) = text.parse::<x25519::Recipient>() {
            if !can_share_secret(text) {
                return Err(
                    "is a key without a secret, such as one of zeros: give the public key that age-keygen has printed",
                );
            }
            self.push(key);
        } else if let Ok(key) = text.parse::<pq::Recipient>() {
            self.push(key);
        } else if text.contains(SECRET_PREFIX) {
            return Err(
                "is a secret key, which a backup does not need: give the public key that `age-keygen -y FILE` prints",
            );
        } else if text.starts_with("age1") {
            return Err(
                "is mistyped or cut off, or is the key of a plugin, which is not supported",
            );
        } else {
            return Err(
                "is no public key of age-keygen, which begins with age1. SSH keys are not supported, and a file needs --recipients-file",
            );
        }
        Ok(())
    }

    fn push(&mut self, key: impl age::Recipient + Display + Send + Sync + 'static) {
        if self.names.insert(&key) {
            self.keys.push(Arc::new(key));
        }
    }
}

impl Identities {
    /// A new pair of keys, for files that only this process reads.
    pub(crate) fn generate() -> (Self, Recipients) {
        let key = pq::Identity::generate();
        let mut recipients = Recipients::default();
        recipients.push(key.to_public());

        let identities = Self {
            keys: vec![Box::new(key)],
            names: recipients.names.clone(),
        };
        (identities, recipients)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether a backup with these recipients is plain, or can be decrypted.
    pub(crate) fn can_read(&self, recipients: &PublicKeys) -> bool {
        recipients.is_empty() || !self.names.0.is_disjoint(&recipients.0)
    }

    /// Says which secret a backup with these recipients needs, unless it can be read.
    pub(crate) fn problem_with(&self, recipients: &PublicKeys) -> Option<String> {
        let advice = if self.is_empty() {
            "give the file with a secret key, with --identity FILE".to_owned()
        } else {
            format!("--identity has only the secret of {}", self.names)
        };
        (!self.can_read(recipients)).then(|| format!("is encrypted for {recipients}: {advice}"))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &dyn age::Identity> {
        self.keys.iter().map(|key| -> &dyn age::Identity { &**key })
    }

    fn add(&mut self, text: &str) -> Result<(), &'static str> {
        if let Ok(key) = text.parse::<x25519::Identity>() {
            self.names.insert(&key.to_public());
            self.keys.push(Box::new(key));
        } else if let Ok(key) = text.parse::<pq::Identity>() {
            self.names.insert(&key.to_public());
            self.keys.push(Box::new(key));
        } else if text.starts_with(SECRET_PREFIX) {
            return Err("is a secret key that is mistyped or cut off");
        } else if text.starts_with("age1") {
            return Err("is a public key: give the file that age-keygen has written");
        } else {
            return Err(
                "is no secret key of age-keygen, which begins with AGE-SECRET-KEY-. SSH keys and plugins are not supported",
            );
        }
        Ok(())
    }
}

impl PublicKeys {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The keys that `other` lacks.
    pub(crate) fn without(&self, other: &Self) -> Self {
        Self(self.0.difference(&other.0).cloned().collect())
    }

    /// Returns whether the key is new.
    fn insert(&mut self, key: &impl Display) -> bool {
        let mut name = key.to_string();
        if name.len() > 2 * KEY_END_CHARS {
            name.replace_range(KEY_END_CHARS..name.len() - KEY_END_CHARS, "...");
        }
        self.0.insert(name)
    }
}

impl Display for PublicKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Vec::from_iter(self.0.iter().map(String::as_str));
        f.write_str(&names.join(", "))
    }
}

/// Whether a key exchange with an X25519 recipient gives a secret. With a point of low order, `age` would panic when it encrypts.
fn can_share_secret(recipient: &str) -> bool {
    let Ok((_, point)) = bech32::decode(recipient) else {
        return false;
    };

    let public = UnparsedPublicKey::new(&X25519, point);
    let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new());
    let agreed =
        private.and_then(|private| agree_ephemeral(private, public, Unspecified, |_| Ok(())));
    agreed.is_ok()
}

/// Passes each key in a file to `add`. A file without any is an error, because the backup would otherwise be plain.
fn read_keys(path: &Path, mut add: impl FnMut(&str) -> Result<(), &'static str>) -> Result<()> {
    if path.to_string_lossy().contains(SECRET_PREFIX) {
        return Err(CommandError::usage(
            "give the name of a file, and not the secret key itself: other users can see a command line",
        ));
    }
    let bytes = fs::read(path).map_err(CommandError::file("read", path))?;
    let refusal = |why: &str| CommandError::usage(format!("{} {why}", path.display()));

    if bytes.starts_with(b"age-encryption.org/") || bytes.starts_with(b"-----BEGIN AGE ENCRYPTED") {
        return Err(refusal(
            "is itself encrypted: in its place, write <(age --decrypt FILE)",
        ));
    }

    let text = text::read(bytes.as_slice()).map_err(CommandError::file("read", path))?;
    let mut has_key = false;
    for (number, line) in (1..).zip(text.lines()) {
        let key = line.split('#').next().unwrap_or_default().trim();
        if !key.is_empty() {
            add(key).map_err(|why| refusal(&format!("line {number} {why}")))?;
            has_key = true;
        }
    }

    if has_key {
        Ok(())
    } else {
        Err(refusal("has no key"))
    }
}
