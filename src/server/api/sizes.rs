//! Checks the sizes of what clients write.

use bytes::Bytes;
use sterna_core::{Limits, WriteOp};

use super::error::{Error, ErrorKind};

/// Checks the lengths of a key and its value.
pub(crate) fn check_sizes(limits: &Limits, key: &[u8], value_bytes: usize) -> Result<(), Error> {
    if key.is_empty() {
        Err(Error::key_empty())
    } else if key.len() > limits.key_bytes_max {
        Err(key_too_long(limits))
    } else if value_bytes > limits.value_bytes_max {
        Err(value_too_long(limits))
    } else {
        Ok(())
    }
}

/// Checks the length of a key that is read or deleted. It may have been stored under a higher `key_bytes_max`.
pub(crate) fn check_stored_key(limits: &Limits, key: &[u8]) -> Result<(), Error> {
    if key.is_empty() {
        Err(Error::key_empty())
    } else if key.len() > Limits::KEY_BYTES_MAX {
        Err(key_too_long(limits))
    } else {
        Ok(())
    }
}

/// Checks the number of members or fields of a write, and the lengths of their names.
pub(super) fn check_elements(limits: &Limits, op: &WriteOp) -> Result<(), Error> {
    if op.elements() > limits.parts_max {
        return Err(too_many_elements(limits));
    }
    let bytes_max = op.name_bytes_max(limits.key_bytes_max);
    let check = |name: &Bytes| check_name(bytes_max, name);
    match op {
        WriteOp::ChangeSet { add, remove } => add.iter().chain(remove).try_for_each(check),
        WriteOp::ChangeMap { put, add, remove } => {
            let put = put.iter().map(|(name, _)| name);
            let add = add.iter().map(|(name, _)| name);
            put.chain(add).chain(remove).try_for_each(check)
        }
        WriteOp::Put { .. }
        | WriteOp::Delete { .. }
        | WriteOp::Add(_)
        | WriteOp::ResetCounter
        | WriteOp::Clear(_)
        | WriteOp::Change(_)
        | WriteOp::Update(_)
        | WriteOp::LifecycleUpdate(..)
        | WriteOp::CausalUpdate(..)
        | WriteOp::DependentUpdate(..)
        | WriteOp::PatchedUpdate(..)
        | WriteOp::Edit(_)
        | WriteOp::Tables(_)
        | WriteOp::SetCounter(..)
        | WriteOp::PutSiblings { .. }
        | WriteOp::Flush(_) => Ok(()),
    }
}

pub(super) fn check_name(bytes_max: usize, name: &[u8]) -> Result<(), Error> {
    match name.len() {
        0 => Err(Error::new(
            ErrorKind::KeyEmpty,
            "the name of a member or field is empty: use at least one byte",
        )),
        bytes if bytes > bytes_max => Err(Error::new(
            ErrorKind::KeySize,
            format!("the name of a member or field is longer than {bytes_max} bytes"),
        )),
        _ => Ok(()),
    }
}

pub(crate) fn too_many_elements(limits: &Limits) -> Error {
    let parts_max = limits.parts_max;
    Error::new(
        ErrorKind::TooManyParts,
        format!("one request changes at most {parts_max} members or fields: split it"),
    )
}

pub(super) fn key_too_long(limits: &Limits) -> Error {
    let message = format!("the key is longer than {} bytes", limits.key_bytes_max);
    Error::new(ErrorKind::KeySize, message)
}

pub(super) fn value_too_long(limits: &Limits) -> Error {
    let message = format!(
        "the value is longer than {} bytes (value_bytes_max)",
        limits.value_bytes_max
    );
    Error::new(ErrorKind::ValueSize, message)
}
