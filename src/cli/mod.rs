//! The command line: commands that prepare and run nodes. `sterna_client` has the others.

mod cert;
mod command;
mod dev;
mod doctor;
mod error;
mod init;
mod manual;
mod serve;

pub use cert::{CertCommand, CertNodeArgs};
pub use command::Command;
pub use dev::DevArgs;
pub use doctor::DoctorArgs;
pub use error::ServerError;
pub use init::InitArgs;
pub use serve::ServeArgs;
