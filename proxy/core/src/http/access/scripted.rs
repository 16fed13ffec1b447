//! Authorizes a request that scripts have changed.
//!
//! A script *moves* a request if it changes the method, the path without its query, the authority or the route.
//!
//! - The filters before the last script that has moved a request must allow both the original and the final target.
//! - A recheck replays the edits of each script by its name. So new code for a script aborts no open stream.

use std::{mem, sync::Arc};

use filters::{CredentialExpiry, Malformed};
use http::uri::PathAndQuery;
use lua::{Edits, Script};
use message::{RequestHead, known::HOST};

use super::{AuthorizedRequest, ExtAuthzResult, Recheck, Scope};
use crate::{
    body::RequestBody,
    http::{connection::HttpConnection, failure::Failure},
    overload,
    overload::ScriptReservation,
    upstream::InterimResponses,
};

/// What scripts have done to the head of one request.
#[derive(Default)]
pub(in crate::http) struct ScriptedRequest {
    edits: Vec<(Arc<Script>, Edits)>,
    reserved: ScriptReservation,
    /// The last script that has moved the request, and the edits that give the original head its final target.
    last_move: Option<(Arc<Script>, Edits)>,
    /// The responses of authorization services for that target.
    checks: Vec<ExtAuthzResult>,
}

impl AuthorizedRequest {
    /// Keeps the edits of a script for rechecks.
    pub(in crate::http) fn record_edits(&mut self, script: &Arc<Script>, edits: Edits) {
        let scripted = self.scripted.get_or_insert_default();
        scripted.edits.push((script.clone(), edits));
        let bytes = scripted.edits.iter().map(|(_, edits)| overload::edits_bytes(edits)).sum();
        scripted.reserved.resize(bytes);
    }

    /// Notes that a script has moved the request to the target of `moved`.
    pub(in crate::http) fn record_move(&mut self, script: &Arc<Script>, moved: &RequestHead) -> Result<(), Malformed> {
        let original = &self.head;
        // The original query may have a token that a filter has removed since.
        let query = original.uri.query().map_or_default(|query| format!("?{query}"));
        let path = (moved.uri.path() != original.uri.path()).then(|| format!("{}{query}", moved.uri.path()));
        let host = moved.headers.get_str(HOST);
        let target = Edits {
            method: (moved.method != original.method).then(|| moved.method.clone()),
            path: path.map(PathAndQuery::try_from).transpose().map_err(|_| Malformed::Target)?,
            authority: host.filter(|_| host != original.headers.get_str(HOST)).map(str::to_owned),
            ..Edits::default()
        };
        let scripted = self.scripted.get_or_insert_default();
        // If only the route has changed, an authorization service would get the same check twice.
        scripted.checks = if target.is_empty() { self.checks.clone() } else { Vec::new() };
        scripted.last_move = Some((script.clone(), target));
        Ok(())
    }

    pub(in crate::http) fn is_moved(&self) -> bool {
        self.scripted.as_ref().is_some_and(|scripted| scripted.last_move.is_some())
    }

    /// Passes the final target of a moved request to the filters before its script, or to all if that script was
    /// removed.
    ///
    /// `filtered` is the head after all filters. It gets the expiry of a credential that only the final target needs.
    pub(in crate::http) async fn authorize_move(
        &mut self,
        connection: &HttpConnection,
        filtered: &mut RequestHead,
        upload: Option<(&mut RequestBody, &InterimResponses)>,
    ) -> Result<(), Failure> {
        let Some(ScriptedRequest { last_move: Some((script, target)), checks, .. }) = self.scripted.as_deref_mut()
        else {
            return Ok(());
        };
        let script = Arc::clone(script);
        let mut head = self.head.clone();
        connection.apply_edits(target, &mut head).map_err(Failure::Malformed)?;
        let earlier = mem::take(checks);
        let scope = Scope::Before(script.name());
        let checks = Recheck { upload, scope, ..Recheck::new(connection, self, &mut head, earlier) }.run().await?;
        self.scripted.get_or_insert_default().checks = checks;
        if let Some(&expiry) = head.extensions.get::<CredentialExpiry>() {
            let CredentialExpiry(earliest) = filtered.extensions.get_or_insert(expiry);
            *earliest = expiry.0.min(*earliest);
        }
        Ok(())
    }

    /// The responses of the authorization services that have checked the final target, but not the original one.
    pub(in crate::http) fn checks_only_of_move(&self) -> impl Iterator<Item = &ExtAuthzResult> {
        let of_move = self.scripted.iter().flat_map(|scripted| &scripted.checks);
        of_move.filter(move |result| self.checks.iter().all(|other| other.check.authorizer != result.check.authorizer))
    }
}

impl Recheck<'_> {
    /// Repeats what the script of this name has done to the request. A script that the request has not passed does
    /// nothing.
    pub(super) fn replay(&mut self, name: &str) -> Result<(), Failure> {
        let Some(scripted) = &self.authorized.scripted else { return Ok(()) };
        let Some((_, edits)) = scripted.edits.iter().find(|(script, _)| script.name() == name) else { return Ok(()) };
        match self.scope {
            Scope::All => self.connection.apply_edits(edits, self.request.head).map_err(Failure::Malformed)?,
            Scope::Before(last) if last != name => edits.apply_to_headers(&mut self.request.head.headers),
            Scope::Before(_) | Scope::Finished => self.scope = Scope::Finished,
        }
        Ok(())
    }
}
