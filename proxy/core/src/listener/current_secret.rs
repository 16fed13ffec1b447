//! The content of a listener's secret at the time of a handshake.

use std::{
    fmt,
    sync::{Arc, LazyLock},
};

use xds::{SecretContent, SecretFiles, SecretSource};

use crate::{
    tls_files::{LoadError, TlsFiles, read},
    worker::ProxyShared,
};

/// The certificate of a host that has no other. No client trusts it.
static SELF_SIGNED: LazyLock<Option<SecretContent>> = LazyLock::new(|| {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?;
    let mut parameters = rcgen::CertificateParams::new(["ingress.invalid".to_owned()]).ok()?;
    parameters.distinguished_name.push(rcgen::DnType::CommonName, "meshstore default certificate");
    let chain = parameters.self_signed(&key).ok()?.pem();
    SecretContent::certificate_of_pem(chain.as_bytes(), key.serialize_pem().as_bytes()).ok()
});

/// A certificate, or the CAs of clients.
pub(super) enum CurrentSecret {
    Sds(Arc<str>, Arc<ProxyShared>),
    Files(Arc<TlsFiles<SecretContent>>),
    SelfSigned,
}

impl CurrentSecret {
    pub(super) fn new(source: &SecretSource, shared: &Arc<ProxyShared>) -> Self {
        match source {
            SecretSource::Sds(name) => Self::Sds(name.clone(), shared.clone()),
            SecretSource::SelfSigned => Self::SelfSigned,
            SecretSource::Files(files) => Self::Files(Arc::new(load_files(files.clone()))),
        }
    }

    /// The files that the secret is loaded from, if any.
    pub(super) fn files(&self) -> Option<&Arc<TlsFiles<SecretContent>>> {
        if let Self::Files(files) = self { Some(files) } else { None }
    }

    /// The secret's current content. `None` makes the handshake fail.
    pub(super) fn content(&self) -> Option<SecretContent> {
        match self {
            Self::Sds(name, shared) => shared.snapshot.load().secrets.get(name).cloned(),
            Self::SelfSigned => SELF_SIGNED.clone(),
            Self::Files(files) => files.last_content(),
        }
    }
}

impl fmt::Debug for CurrentSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sds(name, _) => name.fmt(f),
            Self::SelfSigned => f.write_str("self-signed"),
            Self::Files(_) => f.write_str("files"),
        }
    }
}

fn load_files(files: SecretFiles) -> TlsFiles<SecretContent> {
    let paths = match &files {
        SecretFiles::Certificate { chain, key } => [Some(chain), Some(key)],
        SecretFiles::CaCertificates { roots, crls } => [Some(roots), crls.as_ref()],
    };
    TlsFiles::new(paths.into_iter().flatten().cloned().collect(), move || load(&files))
}

fn load(files: &SecretFiles) -> Result<SecretContent, LoadError> {
    Ok(match files {
        SecretFiles::Certificate { chain, key } => SecretContent::certificate_of_pem(&read(chain)?, &read(key)?)?,
        SecretFiles::CaCertificates { roots, crls } => {
            let crls = crls.as_deref().map(read).transpose()?;
            SecretContent::ca_certificates_of_pem(&read(roots)?, crls.as_deref().map(Vec::as_slice))?
        }
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::tls_files::CHECK_INTERVAL;

    #[tokio::test]
    async fn a_renewed_certificate_serves_once_its_key_is_there() {
        let directory = tempfile::tempdir().unwrap();
        let chain = directory.path().join("crt");
        let key = directory.path().join("key");
        let [old, new] =
            ["a.test", "a-longer-name.test"].map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap());
        let files = load_files(SecretFiles::Certificate { chain: chain.clone(), key: key.clone() });
        assert!(files.content().await.is_err());
        for (of_chain, of_key, expected) in [(&old, &old, &old), (&new, &old, &old), (&new, &new, &new)] {
            fs::write(&chain, of_chain.cert.pem()).unwrap();
            fs::write(&key, of_key.signing_key.serialize_pem()).unwrap();
            tokio::time::pause();
            tokio::time::advance(CHECK_INTERVAL).await;
            tokio::time::resume();
            let Ok(SecretContent::Certificate(presented)) = files.content().await else { panic!("no certificate") };
            assert_eq!(&presented.cert[0], expected.cert.der());
        }
    }
}
