//! The errors of DynamoDB's protocol.

use std::fmt;

/// An error as a client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// The type, by which SDKs choose an exception.
    pub kind: ErrorKind,
    /// The cause. Some applications match DynamoDB's wording.
    pub message: String,
}

/// The type of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request breaks a rule or a limit.
    Validation,
    /// The request is not JSON of the right shape.
    Serialization,
    /// The table does not exist.
    ResourceNotFound,
    /// The table does not exist, and the operation is about its backups.
    TableNotFound,
    /// The table exists already, or is being changed.
    ResourceInUse,
    /// There are too many tables or indexes.
    LimitExceeded,
    /// The condition of a write does not hold.
    ConditionalCheckFailed,
    /// An action of a transaction failed, so none took effect.
    TransactionCanceled,
    /// A transaction is changing the item.
    TransactionConflict,
    /// An earlier attempt of the transaction has not ended. SDKs retry.
    TransactionInProgress,
    /// A different request has used the same token.
    IdempotentParameterMismatch,
    /// A stream no longer has the records at a position.
    TrimmedDataAccess,
    /// The operation is not supported.
    UnknownOperation,
    /// The access token does not allow the request.
    AccessDenied,
    /// The access token is missing or invalid.
    UnrecognizedClient,
    /// The client must slow down.
    Throttling,
    /// The request had no effect, and may succeed later.
    ServiceUnavailable,
    /// The outcome is unknown.
    InternalServerError,
}

impl Error {
    /// Creates an error of any type.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }

    /// Creates a `ValidationException`.
    pub fn validation(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Validation, message)
    }

    /// Creates a `ValidationException` that begins with DynamoDB's usual words for a bad parameter.
    pub fn invalid_parameter(cause: &str) -> Self {
        Self::validation(format!(
            "One or more parameter values were invalid: {cause}"
        ))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind.name(), self.message)
    }
}

impl std::error::Error for Error {}

impl ErrorKind {
    /// Returns DynamoDB's name for the type, without a namespace.
    pub fn name(self) -> &'static str {
        match self {
            Self::Validation => "ValidationException",
            Self::Serialization => "SerializationException",
            Self::ResourceNotFound => "ResourceNotFoundException",
            Self::TableNotFound => "TableNotFoundException",
            Self::ResourceInUse => "ResourceInUseException",
            Self::LimitExceeded => "LimitExceededException",
            Self::ConditionalCheckFailed => "ConditionalCheckFailedException",
            Self::TransactionCanceled => "TransactionCanceledException",
            Self::TransactionConflict => "TransactionConflictException",
            Self::TransactionInProgress => "TransactionInProgressException",
            Self::IdempotentParameterMismatch => "IdempotentParameterMismatchException",
            Self::TrimmedDataAccess => "TrimmedDataAccessException",
            Self::UnknownOperation => "UnknownOperationException",
            Self::AccessDenied => "AccessDeniedException",
            Self::UnrecognizedClient => "UnrecognizedClientException",
            Self::Throttling => "ThrottlingException",
            Self::ServiceUnavailable => "ServiceUnavailable",
            Self::InternalServerError => "InternalServerError",
        }
    }

    /// Returns the HTTP status.
    pub fn status(self) -> u16 {
        match self {
            Self::Validation
            | Self::Serialization
            | Self::ResourceNotFound
            | Self::TableNotFound
            | Self::ResourceInUse
            | Self::LimitExceeded
            | Self::ConditionalCheckFailed
            | Self::TransactionCanceled
            | Self::TransactionConflict
            | Self::TransactionInProgress
            | Self::IdempotentParameterMismatch
            | Self::TrimmedDataAccess
            | Self::UnknownOperation
            | Self::AccessDenied
            | Self::UnrecognizedClient
            | Self::Throttling => 400,
            Self::InternalServerError => 500,
            Self::ServiceUnavailable => 503,
        }
    }
}
