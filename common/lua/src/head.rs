//! The head of a message as a script sees it, and the rules for what a script may write into a head.
//!
//! - As in Envoy, the request line and the status are pseudo-headers, and `host` is another name of `:authority`.
//! - The proxy owns the framing of a message. A script may write a header such as `content-length`, as many do after
//!   `setBytes`, but only the script itself sees that value.

use http::{
    HeaderName, HeaderValue, Method, StatusCode,
    uri::{Authority, PathAndQuery},
};
use message::{Headers, RequestHead, ResponseHead, known};
use mlua::{BString, Error, Result};
use types::names::fold_header_name;

use crate::{
    host::{Stream, Target},
    script::{limit_exceeded, printable},
};

/// The size of all headers that a run writes into one head.
const WRITTEN_BYTES_MAX: usize = 128 << 10;
/// What a header counts besides its name and its value. This bounds the number of headers, because each lookup scans
/// them all.
const LINE_BYTES: usize = 128;
/// The headers of framing and of a single hop.
const OWNED_BY_PROXY: [known::KnownHeader; 10] = [
    known::CONNECTION,
    known::CONTENT_LENGTH,
    known::EXPECT,
    known::HOPS,
    known::KEEP_ALIVE,
    known::PROXY_CONNECTION,
    known::TE,
    known::TRANSFER_ENCODING,
    known::UPGRADE,
    known::WORKLOAD_CLOSED,
];

/// The message that a script runs on.
#[derive(Clone, Copy)]
pub enum Head<'a> {
    /// For `envoy_on_request`.
    Request {
        /// The request's head. It is normalized, so its `host` header has the authority.
        head: &'a RequestHead,
        /// `http` or `https`.
        scheme: &'a str,
    },
    /// For `envoy_on_response`.
    Response(&'a ResponseHead),
}

impl<'a> Head<'a> {
    pub(crate) fn entry_point(self) -> &'static str {
        match self {
            Self::Request { .. } => "envoy_on_request",
            Self::Response(_) => "envoy_on_response",
        }
    }

    fn headers(self) -> &'a Headers {
        match self {
            Self::Request { head, .. } => &head.headers,
            Self::Response(head) => &head.headers,
        }
    }
}

/// How the head that a script has left differs from the head that it got. `None` means that a part is unchanged.
#[derive(Clone, Debug, Default)]
pub struct Edits {
    /// The new method. Neither it nor the original one is `HEAD` or `CONNECT`.
    pub method: Option<Method>,
    /// The new path with its query. It begins with a slash, and is not normalized.
    pub path: Option<PathAndQuery>,
    /// The new authority, which is not normalized.
    pub authority: Option<String>,
    /// The new status, from 200 to 599.
    pub status: Option<StatusCode>,
    /// Each changed header with all its values. A removed header has none.
    pub headers: Vec<(HeaderName, Vec<Vec<u8>>)>,
}

impl Edits {
    /// Whether the script has left the head as it was.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self { method: None, path: None, authority: None, status: None, headers } if headers.is_empty())
    }

    /// Applies only [`Self::headers`].
    pub fn apply_to_headers(&self, headers: &mut Headers) {
        for (name, values) in &self.headers {
            match values.first() {
                Some(first) => headers.insert(name, first),
                None => headers.remove(name),
            }
            headers.extend(values.iter().skip(1).map(|value| (name, value)));
        }
    }

    /// Applies the method, the path, the authority and the headers. The request has to be normalized again.
    pub fn apply_to_request(&self, head: &mut RequestHead) {
        self.apply_to_headers(&mut head.headers);
        if let Some(method) = &self.method {
            head.method = method.clone();
        }
        if let Some(path) = &self.path {
            head.uri = path.clone().into();
        }
        if let Some(authority) = &self.authority {
            head.headers.insert(known::HOST, authority);
        }
    }

    /// Applies the status and the headers.
    pub fn apply_to_response(&self, head: &mut ResponseHead) {
        self.apply_to_headers(&mut head.headers);
        if let Some(status) = self.status {
            head.status = status;
            head.reason = None;
        }
    }

    /// Parses the value of a pseudo-header into its field.
    fn set_pseudo(&mut self, name: &str, value: &[u8]) -> Result<()> {
        let invalid = |rule: &str| Error::runtime(format!("{name} must be {rule}"));
        match name {
            ":method" => {
                let method = Method::from_bytes(value).ok().filter(|method| method != Method::CONNECT);
                self.method = Some(method.ok_or_else(|| invalid("a method other than CONNECT"))?);
            }
            ":path" => {
                let path = PathAndQuery::try_from(value).ok().filter(|_| value.starts_with(b"/"));
                self.path = Some(path.ok_or_else(|| invalid("percent-encoded, and begin with a slash"))?);
            }
            ":authority" => {
                let authority = Authority::try_from(value).ok().filter(|_| !value.contains(&b'@'));
                self.authority = Some(authority.ok_or_else(|| invalid("a host with an optional port"))?.to_string());
            }
            ":status" => {
                let status = StatusCode::from_bytes(value).ok().filter(|status| (200..600).contains(&status.as_u16()));
                self.status = Some(status.ok_or_else(|| invalid("a number from 200 to 599"))?);
            }
            // `:scheme` is ignored, because the scheme of a call follows from its cluster.
            _ => {}
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Write {
    Add,
    Replace,
}

/// A head that a script reads and writes.
#[expect(clippy::struct_excessive_bools, reason = "the properties are independent of each other")]
pub(crate) struct HeadCopy {
    pub(crate) target: Target,
    pseudo: Vec<Pseudo>,
    /// The pseudo-headers of a tunnel say how the bytes after the head are framed, so they cannot change.
    is_tunnel: bool,
    pub(crate) has_read_pseudo: bool,
    /// Whether the script has written or removed `content-length`.
    has_written_length: bool,
    /// The head is on its way, while the script reads the chunks of the body.
    pub(crate) is_forwarded: bool,
    headers: Headers,
    /// The headers that the script has written or removed.
    touched: Vec<HeaderName>,
    written_bytes: usize,
}

struct Pseudo {
    name: &'static str,
    /// The pseudo-header's value before the run. `None` in a message that the script creates.
    original: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
}

impl HeadCopy {
    pub(crate) fn new(head: Head<'_>) -> Self {
        let mut headers = head.headers().clone();
        let (target, is_tunnel, values): (_, _, &[&str]) = match head {
            Head::Request { head, scheme } => {
                headers.remove(known::HOST);
                let authority = head.headers.get_str(known::HOST).unwrap_or_default();
                let path = head.uri.path_and_query().map_or("", PathAndQuery::as_str);
                (Target::Request, head.method == Method::CONNECT, &[authority, path, head.method.as_str(), scheme])
            }
            Head::Response(head) => (Target::Response, head.status.is_informational(), &[head.status.as_str()]),
        };
        let mut copy = Self { is_tunnel, headers, ..Self::empty(target) };
        for (pseudo, value) in copy.pseudo.iter_mut().zip(values) {
            pseudo.original = Some(value.as_bytes().to_vec());
            pseudo.value.clone_from(&pseudo.original);
        }
        copy
    }

    /// The head of a message that the script creates.
    pub(crate) fn empty(target: Target) -> Self {
        let names: &[_] =
            if target == Target::Response { &[":status"] } else { &[":authority", ":path", ":method", ":scheme"] };
        let pseudo = names.iter().map(|name| Pseudo { name, original: None, value: None }).collect();
        Self {
            target,
            pseudo,
            is_tunnel: false,
            has_read_pseudo: false,
            has_written_length: false,
            is_forwarded: false,
            headers: Headers::default(),
            touched: Vec::new(),
            written_bytes: 0,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.headers.http1_bytes_max() + self.written_bytes
    }

    fn find_pseudo(&self, name: &[u8]) -> Option<usize> {
        let name = if name.eq_ignore_ascii_case(b"host") { b":authority" } else { name };
        self.pseudo.iter().position(|pseudo| name.eq_ignore_ascii_case(pseudo.name.as_bytes()))
    }

    pub(crate) fn values(&mut self, name: &[u8]) -> Vec<&[u8]> {
        let pseudo = self.find_pseudo(name);
        self.has_read_pseudo |= pseudo.is_some();
        match pseudo {
            Some(index) => self.pseudo[index].value.as_deref().into_iter().collect(),
            None => self
                .headers
                .iter()
                .filter(|header| header.name.eq_ignore_ascii_case(name))
                .map(|header| header.value)
                .collect(),
        }
    }

    /// A list in which names and values alternate. The pseudo-headers come first, and all names are in lower case.
    pub(crate) fn names_and_values(&mut self) -> Vec<BString> {
        self.has_read_pseudo = true;
        let pseudo =
            self.pseudo.iter().filter_map(|pseudo| Some([pseudo.name.into(), pseudo.value.as_deref()?.into()]));
        pseudo
            .chain(self.headers.iter().map(|header| [header.lowercase_name().into(), header.value.into()]))
            .flatten()
            .collect()
    }

    pub(crate) fn write(&mut self, write: Write, name: &[u8], value: &[u8], stream: &dyn Stream) -> Result<()> {
        self.check_writable()?;
        self.count(name.len() + value.len())?;
        if let Some(index) = self.find_pseudo(name) {
            return self.write_pseudo(index, value);
        }
        let name = HeaderName::from_bytes(name)
            .map_err(|_| Error::runtime(format!("\"{}\" is not a header name of this message", printable(name, 64))))?;
        if HeaderValue::from_bytes(value).is_err() {
            return Err(Error::runtime(format!("the value of {name} has a control character, such as CR, LF or NUL")));
        }
        if !is_owned_by_proxy(&name) && !stream.may_set(&name, self.target) {
            // A script may copy all headers of its request into a call, including those that the proxy has set.
            let error = || Error::runtime(format!("only the proxy may set the header {name}"));
            return if self.target == Target::Call { Ok(()) } else { Err(error()) };
        }
        match write {
            Write::Add => self.headers.append(&name, value),
            Write::Replace => self.headers.insert(&name, value),
        }
        self.remove_aliases(&name, |_| true);
        self.touch(name);
        Ok(())
    }

    /// A pseudo-header has one value, so adding one replaces it.
    fn write_pseudo(&mut self, index: usize, value: &[u8]) -> Result<()> {
        let Pseudo { name, original, .. } = &self.pseudo[index];
        if let Some(original) = original.as_deref().filter(|original| *original != value) {
            // The response to HEAD has no body, so the client and the endpoint would disagree about its end.
            if *name == ":method" && [original, value].iter().any(|method| method.eq_ignore_ascii_case(b"HEAD")) {
                return Err(Error::runtime(":method cannot be changed to or from HEAD"));
            }
            if self.is_tunnel || *name == ":scheme" {
                return Err(Error::runtime(format!("{name} cannot be changed in this message")));
            }
            // The value is checked now, so that an error has the script's line.
            Edits::default().set_pseudo(name, value)?;
        }
        self.pseudo[index].value = Some(value.to_vec());
        Ok(())
    }

    pub(crate) fn remove(&mut self, name: &[u8]) -> Result<()> {
        self.check_writable()?;
        if let Some(index) = self.find_pseudo(name) {
            self.pseudo[index].value = None;
        } else if let Ok(name) = HeaderName::from_bytes(name) {
            // A script that removes `x_user` wants to get rid of that alias, and to keep `x-user`.
            self.remove_aliases(&name, |alias| fold_header_name(alias) != alias);
            if self.headers.contains(&name) {
                self.headers.remove(&name);
                self.touch(name);
            }
        }
        Ok(())
    }

    fn check_writable(&self) -> Result<()> {
        if self.is_forwarded {
            return Err(Error::runtime("bodyChunks() has forwarded the headers: change them before, or use body()"));
        }
        Ok(())
    }

    /// Whether the head declares the body's length, and the script has left that header alone.
    pub(crate) fn keeps_length(&self) -> bool {
        self.headers.contains(known::CONTENT_LENGTH) && !self.has_written_length
    }

    /// Removes the client's other spellings of a request header, because many servers read `x_user` as `x-user`.
    fn remove_aliases(&mut self, name: &HeaderName, is_removed: fn(&str) -> bool) {
        let candidates = self
            .headers
            .iter()
            .filter(|header| self.target == Target::Request && header.name.len() == name.as_str().len());
        let aliases: Vec<_> = candidates
            .filter_map(|header| HeaderName::from_bytes(header.name).ok())
            .filter(|other| other != name && fold_header_name(other.as_str()) == fold_header_name(name.as_str()))
            .filter(|alias| is_removed(alias.as_str()) && !self.touched.contains(alias))
            .collect();
        for alias in aliases {
            self.headers.remove(&alias);
            self.touch(alias);
        }
    }

    pub(crate) fn set_content_length(&mut self, length: usize) -> Result<()> {
        self.count(0)?;
        self.headers.insert_number(known::CONTENT_LENGTH, length);
        Ok(())
    }

    /// Each write counts, because [`Headers`] never frees the old value.
    fn count(&mut self, bytes: usize) -> Result<()> {
        let total = self.written_bytes + LINE_BYTES + bytes;
        if total > WRITTEN_BYTES_MAX {
            return Err(limit_exceeded(&format!(
                "a script may write {WRITTEN_BYTES_MAX} bytes of headers into a message"
            )));
        }
        self.written_bytes = total;
        Ok(())
    }

    fn touch(&mut self, name: HeaderName) {
        self.has_written_length |= name == http::header::CONTENT_LENGTH;
        if !is_owned_by_proxy(&name) && !self.touched.contains(&name) {
            self.touched.push(name);
        }
    }

    /// The differences from `original`. It fails if a pseudo-header is missing or invalid.
    pub(crate) fn edits(&self, original: Head<'_>) -> Result<Edits> {
        let mut edits = Edits::default();
        for Pseudo { name, original, value } in &self.pseudo {
            match value {
                None if *name != ":scheme" => return Err(Error::runtime(format!("the headers lack {name}"))),
                Some(changed) if value != original => edits.set_pseudo(name, changed)?,
                _ => {}
            }
        }
        for name in &self.touched {
            if self.headers.get_all(name).ne(original.headers().get_all(name)) {
                let values = self.headers.get_all(name).map(<[u8]>::to_vec).collect();
                edits.headers.push((name.clone(), values));
            }
        }
        Ok(edits)
    }
}

fn is_owned_by_proxy(name: &HeaderName) -> bool {
    OWNED_BY_PROXY.iter().any(|owned| owned.name() == name.as_str())
}
