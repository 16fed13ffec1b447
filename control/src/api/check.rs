//! Serves `mesh check`: parses the request, and evaluates it against the compiled configuration.

use config::{Call, CheckError, Compiled, check_access};
use http::{HeaderName, HeaderValue, Method, Request, header::HOST};
use proto::mesh::{CheckRequest, CheckResponse};
use resources::{Id, Kind};
use tonic::Status;
use types::SpiffeId;

pub(super) fn check(compiled: &Compiled, message: &CheckRequest) -> Result<CheckResponse, Status> {
    let caller = Some(&message.caller).filter(|id| !id.is_empty()).map(|id| SpiffeId::parse(id)).transpose();
    let caller = caller.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let address = message.address.parse().map_err(|_| invalid(&message.address, "an IP address"))?;
    let port = u16::try_from(message.port).map_err(|_| invalid(&message.port.to_string(), "a port"))?;
    let call = Call {
        service: Id::new(Kind::Service, &message.namespace, &message.service),
        port: Some(port).filter(|port| *port != 0),
        request: (!message.method.is_empty()).then(|| request(message)).transpose()?,
        caller,
        address,
    };
    match check_access(compiled, &call) {
        Ok(verdicts) => Ok(CheckResponse { verdicts }),
        Err(error @ CheckError::NoService(_)) => Err(Status::not_found(error.to_string())),
        Err(error) => Err(Status::failed_precondition(error.to_string())),
    }
}

fn request(CheckRequest { service, method, path, headers, .. }: &CheckRequest) -> Result<Request<()>, Status> {
    let mut request = Request::new(());
    *request.method_mut() = method.parse::<Method>().map_err(|_| invalid(method, "a method"))?;
    *request.uri_mut() = path.parse().map_err(|_| invalid(path, "a path"))?;
    for header in headers {
        let (name, value) = header.split_once(':').ok_or_else(|| invalid(header, "NAME: VALUE"))?;
        let name: HeaderName = name.trim().parse().map_err(|_| invalid(name, "the name of a header"))?;
        // The value may be a token, so the message does not quote it.
        let value: HeaderValue = value.trim().parse().map_err(|_| invalid(name.as_str(), "a valid header"))?;
        request.headers_mut().try_append(name, value).map_err(|_| Status::invalid_argument("too many headers"))?;
    }
    if !request.headers().contains_key(HOST) {
        let host = service.parse().map_err(|_| invalid(service, "the name of a service"))?;
        request.headers_mut().try_insert(HOST, host).map_err(|_| Status::invalid_argument("too many headers"))?;
    }
    Ok(request)
}

fn invalid(text: &str, expected: &str) -> Status {
    Status::invalid_argument(format!("{text:?} is not {expected}"))
}
