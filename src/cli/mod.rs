//! The command line: commands that prepare and run nodes. `sterna_client` has the others.

mod cert;
mod cluster;
mod command;
mod dev;
mod doctor;
mod emulated_links;
mod error;
mod file_limit;
mod init;
mod manual;
mod renewal;
mod serve;
mod web_pages;

pub use cert::{CertCommand, CertNodeArgs};
pub use command::Command;
pub use dev::DevArgs;
pub use doctor::DoctorArgs;
pub use error::ServerError;
pub use init::InitArgs;
pub use serve::ServeArgs;
