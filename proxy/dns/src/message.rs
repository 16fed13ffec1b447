//! Reads DNS messages, and builds the responses that the proxy gives itself.

use hickory_resolver::proto::{
    op::{Message, Query, ResponseCode},
    rr::Record,
};

use crate::transport::DnsTransport;

/// The name of a query in lower case, without the trailing dot.
pub fn name_of(query: &Query) -> String {
    query.name().to_ascii().trim_end_matches('.').to_ascii_lowercase()
}

/// Whether an encoded response has the code NOERROR.
pub fn is_success(response: &[u8]) -> bool {
    response.get(3).map(|flags| ResponseCode::from_low(flags & 0xf)) == Some(ResponseCode::NoError)
}

/// The proxy's own response to a query.
///
/// If the records do not fit into a datagram, the response is truncated (TC), and the application retries by TCP.
pub fn local_response(
    query: &Message,
    code: ResponseCode,
    records: Vec<Record>,
    transport: DnsTransport,
) -> Option<Vec<u8>> {
    let mut response = query.clone().into_response();
    response.metadata.authoritative = true;
    response.metadata.recursion_available = true;
    response.metadata.response_code = code;
    response.additionals.clear();
    response.answers = records;
    let bytes = response.to_vec().ok()?;
    if transport == DnsTransport::Tcp || bytes.len() <= query.max_payload().into() {
        return Some(bytes);
    }
    response.answers.clear();
    response.metadata.truncation = true;
    response.to_vec().ok()
}
