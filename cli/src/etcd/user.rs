//! `user add`, `get`, `list`, `delete`, `passwd`, `grant-role` and `revoke-role`.

use super::Context;
use crate::{
    bool_flags,
    failure::Failure,
    output::{Format, Response},
    password::{self, Secret},
};
use client::Password;
use std::io::{self, Write};

/// The commands of `user`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum User {
    /// Adds a user; prompts for the password if it is missing
    #[command(after_help = "Examples:
  meshstore store user add ann
  meshstore store user add ann --interactive=false < password
  meshstore store user add client.example --no-password")]
    Add(AddArgs),
    /// Prints a user's roles
    #[command(after_help = "Example:\n  meshstore store user get ann --detail")]
    Get {
        /// Name of the user
        name: String,
        /// Print the permissions of the roles, too
        #[arg(long)]
        detail: bool,
    },
    /// Lists all users
    #[command(after_help = "Example:\n  meshstore store user list")]
    List,
    /// Deletes a user
    #[command(after_help = "Example:\n  meshstore store user delete ann")]
    Delete {
        /// Name of the user
        name: String,
    },
    /// Changes a user's password
    #[command(
        after_help = "Examples:\n  meshstore store user passwd ann\n  meshstore store user passwd ann --interactive=false < password"
    )]
    Passwd {
        /// Name of the user
        name: String,
        #[command(flatten)]
        prompt: PasswordPrompt,
    },
    /// Grants a role to a user
    #[command(after_help = "Example:\n  meshstore store user grant-role ann readers")]
    GrantRole {
        /// Name of the user
        #[arg(id = "user_name", value_name = "USER")]
        user: String,
        /// Name of the role
        role: String,
    },
    /// Revokes a role from a user
    #[command(after_help = "Example:\n  meshstore store user revoke-role ann readers")]
    RevokeRole {
        /// Name of the user
        #[arg(id = "user_name", value_name = "USER")]
        user: String,
        /// Name of the role
        role: String,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct AddArgs {
    /// Name of the user; other users of this machine can see a password after the colon
    #[arg(value_name = "NAME[:PASSWORD]")]
    name: Secret,
    /// Password; other users of this machine can see it
    #[arg(long, value_name = "PASSWORD", conflicts_with = "no_password")]
    new_user_password: Option<Secret>,
    /// Allow login by the common name of a client certificate only
    #[arg(long)]
    no_password: bool,
    #[command(flatten)]
    prompt: PasswordPrompt,
}

/// How to get a password.
#[derive(Debug, clap::Args)]
pub(crate) struct PasswordPrompt {
    /// Prompt for the password; if false, read it from standard input
    #[arg(long, value_name = "BOOL", default_value = "true", default_missing_value = "true")]
    #[arg(num_args = 0..=1, require_equals = true, action = clap::ArgAction::Set, value_parser = bool_flags::parse)]
    interactive: bool,
}

impl PasswordPrompt {
    async fn password(&self, user: &str) -> Result<Password, Failure> {
        if self.interactive { password::prompt_new(user).await } else { password::line().await }
    }
}

impl User {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let client = context.client()?;
        let (header, line) = match self {
            Self::Add(arguments) => return arguments.run(&context).await,
            Self::Get { name, detail: true } => return detail(&context, &name).await,
            Self::Get { name, .. } => return context.print(&Response::User(&client.user_get(&name).await?, &name)),
            Self::List => return context.print(&Response::Users(&client.user_list().await?)),
            Self::Delete { name } => (client.user_delete(&name).await?, format!("User {name} deleted")),
            Self::Passwd { name, prompt } => {
                let password = prompt.password(&name).await?;
                (client.user_change_password(&name, &password).await?, "Password updated".to_owned())
            }
            Self::GrantRole { user, role } => {
                (client.user_grant_role(&user, &role).await?, format!("Role {role} is granted to user {user}"))
            }
            Self::RevokeRole { user, role } => {
                (client.user_revoke_role(&user, &role).await?, format!("Role {role} is revoked from user {user}"))
            }
        };
        context.print(&Response::Done(Some(header), line))
    }
}

impl AddArgs {
    async fn run(self, context: &Context) -> Result<(), Failure> {
        let Secret(argument) = self.name;
        let (name, password) = match (self.new_user_password, argument.split_once(':')) {
            _ if self.no_password => (argument.as_str(), None),
            (Some(Secret(password)), _) => (argument.as_str(), Some(Password::new(password))),
            (None, Some((name, password))) => (name, Some(Password::new(password.to_owned()))),
            (None, None) => (argument.as_str(), Some(self.prompt.password(&argument).await?)),
        };
        if name.is_empty() {
            return Err(Failure::bad_args("empty user name is not allowed"));
        }
        let header = context.client()?.user_add(name, password.as_ref()).await?;
        context.print(&Response::Done(Some(header), format!("User {name} created")))
    }
}

/// Prints the permissions of each of a user's roles.
async fn detail(context: &Context, name: &str) -> Result<(), Failure> {
    let client = context.client()?;
    let user = client.user_get(name).await?;
    let is_simple = context.format() == Format::Simple;
    if is_simple {
        writeln!(io::stdout(), "User: {name}")?;
    }
    for role in &user.names {
        if is_simple {
            writeln!(io::stdout())?;
        }
        context.print(&Response::Role(&client.role_get(role).await?, role))?;
    }
    Ok(())
}
