//! The gRPC wire format of requests and responses: converted messages, errors as statuses, deadlines, versions.

pub(crate) mod convert;
pub(crate) mod deadline;
pub(crate) mod members;
pub(crate) mod status;
pub(crate) mod versions;
