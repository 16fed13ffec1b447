//! Backups in object storage. The credentials come from each cloud's usual environment variables, or from the
//! workload's identity.

use std::{collections::BTreeSet, fmt, fs::File, path::Path, str::FromStr, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use object_store::{
    ObjectStore, ObjectStoreExt, RetryConfig,
    aws::AmazonS3Builder,
    azure::MicrosoftAzureBuilder,
    buffered::{BufReader, BufWriter},
    gcp::GoogleCloudStorageBuilder,
    prefix::PrefixStore,
};
use tokio::io::{AsyncSeekExt, AsyncWriteExt};

use super::{
    EXTENSION, parse_name,
    transport::{PART_BYTES, Transport},
};

/// `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`. A last segment that ends with `.backup` names
/// one backup.
#[derive(Clone, Debug)]
pub struct BucketUrl {
    scheme: String,
    bucket: String,
    prefix: object_store::path::Path,
    /// The backup that the URL names, if any.
    pub name: Option<String>,
}

impl FromStr for BucketUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str =
            "write it like s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX, without credentials";
        let (directory, name) = text.rsplit_once('/').filter(|(_, name)| name.ends_with(EXTENSION)).unzip();
        let (scheme, rest) = directory.unwrap_or(text).split_once("://").ok_or(FORM)?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if !["s3", "gs", "az"].contains(&scheme) || bucket.is_empty() || text.contains(['@', '?']) {
            return Err(FORM);
        }
        let prefix = object_store::path::Path::parse(prefix).map_err(|_| FORM)?;
        Ok(Self { scheme: scheme.to_owned(), bucket: bucket.to_owned(), prefix, name: name.map(str::to_owned) })
    }
}

/// Formats the bucket and the prefix, without the name of a backup.
impl fmt::Display for BucketUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{}://{}/{}", self.scheme, self.bucket, self.prefix).trim_end_matches('/'))
    }
}

/// The objects below the prefix of a [`BucketUrl`].
pub struct Bucket {
    url: BucketUrl,
    store: Arc<dyn ObjectStore>,
}

impl Bucket {
    /// Creates a client with the credentials in the environment. It sends no request.
    pub fn open(url: &BucketUrl) -> anyhow::Result<Self> {
        // The retries are limited, because with the defaults a failure would take three minutes to show.
        let retry = RetryConfig { max_retries: 3, retry_timeout: Duration::from_secs(30), ..RetryConfig::default() };
        let root = format!("{}://{}", url.scheme, url.bucket);
        let store: Box<dyn ObjectStore> = match url.scheme.as_str() {
            "s3" => Box::new(
                AmazonS3Builder::from_env().with_url(root).with_retry(retry).with_http_connector(Transport).build()?,
            ),
            "gs" => Box::new(
                GoogleCloudStorageBuilder::from_env()
                    .with_url(root)
                    .with_retry(retry)
                    .with_http_connector(Transport)
                    .build()?,
            ),
            _ => Box::new(
                MicrosoftAzureBuilder::from_env()
                    .with_url(root)
                    .with_retry(retry)
                    .with_http_connector(Transport)
                    .build()?,
            ),
        };
        Ok(Self { url: url.clone(), store: Arc::new(PrefixStore::new(store, url.prefix.clone())) })
    }

    /// The names of all objects.
    pub async fn list(&self) -> anyhow::Result<Vec<String>> {
        let listed = self.store.list_with_delimiter(None).await.with_context(|| format!("cannot list {}", self.url))?;
        Ok(listed.objects.into_iter().map(|object| object.location.into()).collect())
    }

    /// Stores a file. The object appears only when it is complete.
    pub async fn upload(&self, name: &str, file: File) -> anyhow::Result<()> {
        let mut file = tokio::fs::File::from_std(file);
        file.rewind().await?;
        let mut object = BufWriter::with_capacity(self.store.clone(), name.into(), PART_BYTES).with_max_concurrency(2);
        let result = match tokio::io::copy(&mut file, &mut object).await {
            Ok(_) => object.shutdown().await,
            Err(error) => {
                // The upload is aborted, or the bucket would keep its parts. If the abort fails too, the first error
                // says more.
                let _ = object.abort().await;
                Err(error)
            }
        };
        result.with_context(|| format!("cannot write {}/{name}", self.url))
    }

    /// Deletes an object. It need not exist.
    pub async fn delete(&self, name: &str) -> anyhow::Result<()> {
        match self.store.delete(&name.into()).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            result => result.with_context(|| format!("cannot delete {}/{name}", self.url)),
        }
    }

    /// Fetches the backup that the URL names, or else the newest one, into an unlinked file in `directory`. Also
    /// returns its URL.
    pub async fn download(&self, directory: &Path) -> anyhow::Result<(File, String)> {
        let name = match &self.url.name {
            Some(name) => name.clone(),
            None => newest(self.list().await?).with_context(|| format!("cannot choose a backup in {}", self.url))?,
        };
        let url = format!("{}/{name}", self.url);
        let fetched = async {
            let mut object =
                BufReader::with_capacity(self.store.clone(), &self.store.head(&name.into()).await?, PART_BYTES);
            let mut file = tokio::fs::File::from_std(tempfile::tempfile_in(directory)?);
            tokio::io::copy_buf(&mut object, &mut file).await?;
            anyhow::Ok(file.into_std().await)
        };
        Ok((fetched.await.with_context(|| format!("cannot fetch {url}"))?, url))
    }
}

/// The newest backup among `names`. Fails if they belong to several meshes: after a loss, a new and empty mesh may have
/// written to the same prefix, and its backup is not the wanted one.
fn newest(mut names: Vec<String>) -> anyhow::Result<String> {
    names.sort_by(|one, other| other.cmp(one));
    let mut meshes = BTreeSet::new();
    names.retain(|name| parse_name(name).is_some_and(|(mesh, _)| meshes.insert(mesh.to_owned())));
    ensure!(names.len() <= 1, "it has backups of several meshes. Add one of these to the URL: {}", names.join(", "));
    names.pop().context("there is none")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_a_prefix_or_one_backup() {
        for (text, prefix, name) in [
            ("s3://a", "s3://a", None),
            ("gs://a/b/c/", "gs://a/b/c", None),
            ("az://a/x.backup", "az://a", Some("x.backup")),
        ] {
            let url: BucketUrl = text.parse().unwrap();
            assert_eq!((url.to_string().as_str(), url.name.as_deref()), (prefix, name));
        }
        for text in ["a/b", "https://a/b", "s3:///b", "s3://key:secret@a", "s3://a/../b"] {
            assert!(text.parse::<BucketUrl>().is_err(), "{text}");
        }
    }

    #[test]
    fn the_newest_backup_is_chosen_only_among_those_of_one_mesh() {
        let names =
            ["notes", "prod-20260102T000000Z.backup", "prod-20260101T000000Z.backup", "new-20260103T000000Z.backup"]
                .map(str::to_owned);
        assert!(newest(names[..1].into()).is_err());
        assert_eq!(newest(names[..3].into()).unwrap(), names[1]);
        assert!(newest(names.into()).unwrap_err().to_string().contains("several meshes"));
    }
}
