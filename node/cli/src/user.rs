//! `starling user`: clients, their rights, passwords and tokens.

use std::collections::BTreeSet;
use std::io::{self, BufRead};
use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use serde_json::json;
use starling_client::{
    Client, ClientError, Cursor, ErrorCode, ErrorKind, Keyspace, KeyspaceSettings, Stamp,
};
use starling_node::access::{GROUP_PREFIX, Password, Right, TokenDigest, USERS, User};

use super::Failure;
use super::output::{Out, printable};

/// Short, because each partition that is down takes this long.
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// `starling user`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Add a user. A client logs in as this user with a certificate of the same name
    /// (`starling cert client --name`), or with a password.
    Add {
        /// The name of the user.
        name: String,
        /// Read a password from standard input, for Kafka and HTTP clients.
        #[arg(long)]
        password: bool,
    },
    /// Set the password of a user. Reads it from standard input.
    Password {
        /// The name of the user.
        name: String,
    },
    /// Create a token for programs that use HTTP (`Authorization: Bearer TOKEN`), and print it. The
    /// token cannot be shown again later.
    Token {
        /// The name of the user.
        name: String,
        /// Instead of creating a token, remove the one that `user list` shows with this id.
        #[arg(long, value_name = "TOKEN")]
        remove: Option<String>,
    },
    /// Grant a user rights in a keyspace or a consumer group, replacing the user's current rights
    /// there.
    Grant {
        /// The name of the user.
        name: String,
        /// The keyspace. A name that ends in `*` matches all keyspaces with that prefix, and `'*'`
        /// matches all keyspaces. `group:NAME` is a consumer group, and may end in `*` too.
        keyspaces: String,
        /// Comma-separated rights: read, write, admin. Admins may also erase keys, manage indexes,
        /// and create, alter and drop the keyspace. For a consumer group, read allows using the
        /// group and working on the queues with its name, and admin also allows deleting the group
        /// and managing those queues.
        #[arg(value_delimiter = ',', required = true, value_parser = |text: &str| text.trim().to_lowercase().parse::<Right>())]
        rights: Vec<Right>,
    },
    /// Revoke all rights of a user in a keyspace or a consumer group.
    Revoke {
        /// The name of the user.
        name: String,
        /// The keyspace or consumer group, written as in the grant.
        keyspaces: String,
    },
    /// List the users and their rights.
    List,
    /// Remove a user and all of the user's rights.
    Remove {
        /// The name of the user.
        name: String,
    },
    /// Say whether every node must have `access.enabled`. The cluster requires that by itself once
    /// all members have the setting, and a node without it then serves no clients.
    Logins {
        /// Whether a node needs `access.enabled` to serve clients.
        #[arg(ignore_case = true)]
        requirement: Requirement,
    },
}

/// Whether a node needs `access.enabled` to serve clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Requirement {
    /// A node without the setting serves no clients.
    Required,
    /// A node without the setting lets every client do everything.
    Optional,
}

/// Runs the command.
pub(super) async fn run(client: &Client, out: Out, command: Command) -> Result<(), Failure> {
    let users = client.keyspace(USERS);
    match command {
        Command::Add { name, password } => add(client, out, &name, password).await,
        Command::Password { name } => {
            let password = read_password()?;
            let user = change(&users, &name, |user| user.password = Some(password.clone())).await?;
            show(out, &name, &user)
        }
        Command::Token { name, remove: None } => {
            let drawn = TokenDigest::draw();
            let (token, digest) =
                drawn.map_err(|source| Failure::System { what: "draw a token", source })?;
            let add = |user: &mut User| {
                user.tokens.insert(digest.clone());
            };
            change(&users, &name, add).await?;
            let value = json!({ "user": name, "token": token, "id": digest.to_string() });
            out.value(&value, || format!("{token}\n"))
        }
        Command::Token { name, remove: Some(id) } => {
            let (_, user) = find(&users, &name).await?;
            if user.tokens.iter().all(|token| token.to_string() != id) {
                let missing = format!("token {id:?} of user {name:?}: see `starling user list`");
                return Err(Failure::Missing(missing));
            }
            let remove = |user: &mut User| user.tokens.retain(|token| token.to_string() != id);
            let user = change(&users, &name, remove).await?;
            show(out, &name, &user)
        }
        Command::Grant { name, keyspaces, rights } => {
            let rights: BTreeSet<Right> = rights.into_iter().collect();
            if keyspaces.starts_with(GROUP_PREFIX) && rights.contains(&Right::Write) {
                return Err(Failure::Usage("the rights in a group are read and admin".to_owned()));
            }
            let grant = |user: &mut User| {
                user.grants.insert(keyspaces.clone(), rights.clone());
            };
            let user = change(&users, &name, grant).await?;
            show(out, &name, &user)
        }
        Command::Revoke { name, keyspaces } => {
            let revoke = |user: &mut User| drop(user.grants.remove(&keyspaces));
            let user = change(&users, &name, revoke).await?;
            show(out, &name, &user)
        }
        Command::List => list(client, out).await,
        Command::Logins { requirement } => require_logins(client, out, requirement).await,
        Command::Remove { name } => {
            find(&users, &name).await?;
            users.delete(name.clone()).await?;
            out.value(&json!({ "user": name, "removed": true }), || {
                format!("user {} removed\n", printable(name.as_bytes()))
            })
        }
    }
}

async fn require_logins(
    client: &Client,
    out: Out,
    requirement: Requirement,
) -> Result<(), Failure> {
    let are_required = requirement == Requirement::Required;
    client.require_logins(are_required).await?;
    let text = if are_required {
        "logins are required: a node without access.enabled serves no clients\n"
    } else {
        "logins are optional: a node without access.enabled lets every client do everything\n"
    };
    out.value(&json!({ "requires_logins": are_required }), || text.to_owned())
}

async fn add(client: &Client, out: Out, name: &str, password: bool) -> Result<(), Failure> {
    if name.is_empty() {
        return Err(Failure::Usage("a user has a name".to_owned()));
    }
    let password = if password { Some(read_password()?) } else { None };
    let settings = KeyspaceSettings { name: USERS.into(), ..KeyspaceSettings::default() };
    client.create_keyspace(settings).await?;
    let user = User { password, ..User::default() };
    let added = client.keyspace(USERS).put(name.to_owned(), to_json(&user)).if_absent().await;
    if let Err(ClientError::Conflict { .. }) = added {
        return Err(Failure::Usage(format!("there is a user {name:?} already")));
    }
    added?;
    show(out, name, &user)
}

/// A partition that cannot be read hides only its own users.
async fn list(client: &Client, out: Out) -> Result<(), Failure> {
    let known = client.keyspaces().await?.into_iter().map(|it| it.settings);
    let partitions = known.filter(|it| it.name.as_str() == USERS).map(|it| it.partitions).sum();
    let mut cursor = Cursor { partition: 0, after: None };
    let mut failure = None;
    while cursor.partition < partitions {
        let mut pages =
            client.keyspace(USERS).scan("").resume(cursor.clone()).timeout(PAGE_TIMEOUT).pages();
        match pages.next().await {
            Ok(rows) => {
                for row in rows.into_iter().flatten() {
                    let name = String::from_utf8_lossy(&row.key);
                    show(out, &name, &from_json(&name, &row.version.payload)?)?;
                }
                let Some(next) = pages.cursor() else { break };
                cursor = next.clone();
            }
            Err(error) if error.kind() == ErrorKind::ChangeRequest => return Err(error.into()),
            Err(error) => {
                out.complain(&format!(
                    "the users in partition {} cannot be read",
                    cursor.partition
                ));
                cursor = Cursor { partition: cursor.partition + 1, after: None };
                failure = Some(error);
            }
        }
    }
    failure.map_or(Ok(()), |error| Err(error.into()))
}

fn lacks_users(error: &ClientError) -> bool {
    error.wire().is_some_and(|error| error.code == ErrorCode::KeyspaceUnknown)
}

fn read_password() -> Result<Password, Failure> {
    let mut line = String::new();
    let read = io::stdin().lock().read_line(&mut line);
    read.map_err(|source| Failure::System { what: "read the password", source })?;
    let password = line.trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        let problem = "standard input has no password: echo PASSWORD | starling user ...";
        return Err(Failure::Usage(problem.to_owned()));
    }
    Password::draw(password).map_err(|source| Failure::System { what: "draw a salt", source })
}

async fn find(users: &Keyspace, name: &str) -> Result<(Stamp, User), Failure> {
    let found = match users.get(name.to_owned()).await {
        Err(error) if lacks_users(&error) => None,
        found => found?,
    };
    let missing = || Failure::Missing(format!("user {name:?}: see `starling user add`"));
    let found = found.ok_or_else(missing)?;
    Ok((found.stamp, from_json(name, &found.payload)?))
}

/// Changes a user, without undoing concurrent changes.
async fn change(users: &Keyspace, name: &str, change: impl Fn(&mut User)) -> Result<User, Failure> {
    loop {
        let (stamp, mut user) = find(users, name).await?;
        change(&mut user);
        match users.put(name.to_owned(), to_json(&user)).if_version(stamp).await {
            Err(ClientError::Conflict { .. }) => {}
            done => {
                done?;
                return Ok(user);
            }
        }
    }
}

fn to_json(user: &User) -> Vec<u8> {
    serde_json::to_vec(user).expect("it is plain data")
}

fn from_json(name: &str, json: &[u8]) -> Result<User, Failure> {
    serde_json::from_slice(json)
        .map_err(|error| Failure::Usage(format!("user {name:?} cannot be read: {error}")))
}

fn show(out: Out, name: &str, user: &User) -> Result<(), Failure> {
    let has_password = user.password.is_some();
    let ids: Vec<String> = user.tokens.iter().map(TokenDigest::to_string).collect();
    let value = json!({
        "user": name, "password": has_password, "tokens": ids, "grants": user.grants,
    });
    out.value(&value, || {
        let grant = |(keyspaces, rights): (&String, &BTreeSet<Right>)| {
            let rights: Vec<String> = rights.iter().map(Right::to_string).collect();
            format!("  {}: {}", printable(keyspaces.as_bytes()), rights.join(","))
        };
        let grants: String = user.grants.iter().map(grant).collect();
        let password = if has_password { "  with a password" } else { "" };
        let tokens = ids.iter().flat_map(|id| ["  token ", id]).collect::<String>();
        format!("{}{password}{tokens}{grants}\n", printable(name.as_bytes()))
    })
}
