//! The tutorial works in one shell, with a real Gitea and a real Postgres.

use harness::{Requirement, commands::or_skip};

use super::{
    page,
    tasks::{check_output, run_script, save_files, text_of},
};
use crate::run::host::{Host, User};

#[tokio::test(flavor = "multi_thread")]
async fn gitea_on_one_machine() {
    let Some(host) = Host::new(User::Nobody) else { return };
    let gitea = harness::tools().join("gitea");
    let Some(_) = or_skip(Requirement::GITEA, gitea.metadata().map_err(|error| error.to_string())) else { return };
    let Some(_) = or_skip(Requirement::POSTGRESQL, host.run("ls /usr/lib/postgresql/*/bin/initdb").await) else {
        return;
    };
    host.install(&gitea);
    let tutorial = page("start/tutorial.md");
    save_files(&host, &tutorial);
    // Gitea needs a home directory, which the user `nobody` lacks.
    let script = format!("export HOME=$PWD USER=nobody\n{}", text_of(&tutorial, "sh"));
    check_output(&text_of(&tutorial, "text"), &run_script(&host, &script).await);
}
