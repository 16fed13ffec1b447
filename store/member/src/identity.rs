//! Which member of which cluster a data directory belongs to, and how ids are computed.

mod foreign_data;
pub(crate) mod ids;
pub(crate) mod member_file;
