//! Who may do what. Clients are known by the name in their certificate, by a password or by a
//! token, and have the rights that their [`User`] in the keyspace [`USERS`] gives them.
//!
//! Invariants:
//!
//! - `handle` asks here about every request and subscription, whatever the listener.
//! - While the users are not known, only admins of the configuration may do anything.
//! - A right to all keyspaces does not include those of the system, except for admins.
//! - A refused login takes the same work and shows the same kind of salt whether or not the user
//!   exists.

pub(crate) mod exposure;
mod password;
mod token;
mod user;

use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock, PoisonError, RwLock};

use ring::hmac;
use starling_core::groups::records::GROUPS;
use starling_wire::{ErrorCode, GroupRequest, Request, WireError};
use subtle::ConstantTimeEq;
use tokio::sync::watch;

pub use password::{Password, Scram, ScramKeys};
pub use token::TokenDigest;
pub use user::{Right, User};

use crate::config::AccessConfig;
use crate::envelopes::keyspace_of;

/// The keyspace of all users: by name, as JSON.
pub const USERS: &str = "_users";

/// A client, as far as rights are concerned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Principal {
    /// A node of the cluster.
    Node,
    /// The client with this name.
    Named(String),
    /// Nobody has asked who it is.
    Anonymous,
}

/// What a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need<'a> {
    Nothing,
    /// This right in this keyspace.
    In(Right, &'a str),
    /// This right in all keyspaces.
    Everywhere(Right),
    /// This right in at least one keyspace.
    Anywhere(Right),
}

impl<'a> Need<'a> {
    /// What this request needs. Those of groups about offsets need more: see [`Access::check`].
    fn of(request: &'a Request) -> Self {
        match request {
            Request::Write { keyspace, .. } => Self::In(Right::Write, keyspace),
            Request::Get { keyspace, .. }
            | Request::History { keyspace, .. }
            | Request::Scan { keyspace, .. } => Self::In(Right::Read, keyspace),
            Request::KeyspaceCreate { settings } => Self::In(Right::Admin, &settings.name),
            Request::KeyspaceAlter { name, .. }
            | Request::KeyspaceDrop { name, .. }
            | Request::Import { keyspace: name, .. } => Self::In(Right::Admin, name),
            Request::Group { request: GroupRequest::Delete, .. } => Self::Everywhere(Right::Admin),
            Request::Group { .. } => Self::Anywhere(Right::Read),
            Request::Topology { .. }
            | Request::Status
            | Request::Release
            | Request::KeyspaceList => Self::Nothing,
        }
    }
}

/// The users that this node knows.
#[derive(Debug)]
pub(crate) struct Access {
    config: AccessConfig,
    /// Whether a listener asks for passwords.
    needs_passwords: bool,
    /// Random.
    secret: u64,
    /// Makes the salts of users that do not exist. Known before any user is.
    decoy_key: OnceLock<hmac::Key>,
    /// `None` until they were read.
    users: RwLock<Option<BTreeMap<String, User>>>,
    /// The users by their tokens.
    tokens: RwLock<BTreeMap<TokenDigest, String>>,
    /// Users whose password was checked: checking it again would take some milliseconds each time.
    logins: Mutex<BTreeMap<String, Login>>,
    changed: watch::Sender<()>,
}

#[derive(Debug)]
struct Login {
    checked: Password,
    /// Of the right password, under [`Access::secret`].
    tag: hmac::Tag,
}

impl Access {
    pub(crate) fn new(config: AccessConfig, needs_passwords: bool, secret: u64) -> Self {
        let (decoy_key, users, tokens, logins) = Default::default();
        let (changed, _) = watch::channel(());
        Self { config, needs_passwords, secret, decoy_key, users, tokens, logins, changed }
    }

    /// Whether clients may do only what they were granted.
    pub(crate) fn is_enabled(&self) -> bool {
        self.config.enabled
    }

    /// Changes whenever somebody may have lost a right: streams that are open look again.
    pub(crate) fn watch(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Whether a client may make this request.
    ///
    /// # Errors
    /// Why not.
    pub(crate) fn check(&self, who: &Principal, request: &Request) -> Result<(), WireError> {
        if let Request::Group { request: GroupRequest::Commit { offsets, .. }, .. } = request {
            for offset in offsets.iter() {
                let topic = &offset.keyspace;
                self.check_need(who, Need::In(Right::Read, keyspace_of(topic).unwrap_or(topic)))?;
            }
        }
        self.check_need(who, Need::of(request))
    }

    /// Whether a client has what is needed.
    ///
    /// # Errors
    /// Why not.
    pub(crate) fn check_need(&self, who: &Principal, need: Need<'_>) -> Result<(), WireError> {
        if let (Principal::Anonymous, Need::In(_, USERS | GROUPS)) = (who, need) {
            // Who can write there can give itself any right.
            let text = "keyspaces of the system can only be used with a certificate";
            return Err(WireError::new(ErrorCode::Forbidden, text));
        }
        if !self.config.enabled || *who == Principal::Node || need == Need::Nothing {
            return Ok(());
        }
        let name = match who {
            Principal::Named(name) => name.as_str(),
            _ => "",
        };
        if !name.is_empty() && self.config.admins.0.iter().any(|admin| admin == name) {
            return Ok(());
        }
        let users = self.users.read().unwrap_or_else(PoisonError::into_inner);
        let Some(users) = users.as_ref() else {
            let text = "the node has not read the users yet: try again, or use another node";
            return Err(WireError::new(ErrorCode::NotReady, text));
        };
        let user = users.get(name);
        let is_allowed = |right, keyspace: &str| {
            let is_system = [USERS, GROUPS].contains(&keyspace);
            let right = if is_system { Right::Admin } else { right };
            user.is_some_and(|user| user.has(right, (!is_system).then_some(keyspace)))
        };
        let (right, place, is_allowed) = match need {
            Need::Nothing => return Ok(()),
            Need::In(right, keyspace) => (right, keyspace, is_allowed(right, keyspace)),
            Need::Everywhere(right) => {
                (right, "all keyspaces", user.is_some_and(|user| user.has(right, None)))
            }
            Need::Anywhere(right) => {
                (right, "any keyspace", user.is_some_and(|user| user.has_anywhere(right)))
            }
        };
        if is_allowed {
            return Ok(());
        }
        let who = if name.is_empty() { "an unnamed client" } else { name };
        let text = format!(
            "{who} lacks the right to {right} {place}: one of access.admins can grant it (starling user grant)"
        );
        Err(WireError::new(ErrorCode::Forbidden, text))
    }

    /// The keys to check a client's password with. For a user that is unknown or has no password,
    /// keys that fit none, with a salt that is as lasting as a real one.
    pub(crate) fn password(&self, name: &str) -> Password {
        // Without a key there has never been a user, so there is nobody to hide.
        let no_key = || hmac::Key::new(hmac::HMAC_SHA256, &[]);
        let tag =
            hmac::sign(&self.decoy_key.get().cloned().unwrap_or_else(no_key), name.as_bytes());
        let decoy = Password::decoy(*tag.as_ref().first_chunk().expect("SHA-256 has 32 bytes"));
        let users = self.users.read().unwrap_or_else(PoisonError::into_inner);
        let user = users.as_ref().and_then(|users| users.get(name));
        user.and_then(|user| user.password.as_ref()).unwrap_or(&decoy).clone()
    }

    /// Whether this is the password of the user.
    pub(crate) async fn is_password(&self, name: &str, password: &str) -> bool {
        let known = self.password(name);
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.secret.to_le_bytes());
        let logins = || self.logins.lock().unwrap_or_else(PoisonError::into_inner);
        let tag = hmac::sign(&key, password.as_bytes());
        // Only the right password takes the short way: a quick refusal would give the user away.
        let is_same = |login: &Login| {
            bool::from(login.tag.as_ref().ct_eq(tag.as_ref())) && login.checked == known
        };
        if logins().get(name).is_some_and(is_same) {
            return true;
        }
        let (given, checked) = (password.to_owned(), known.clone());
        let checking = tokio::task::spawn_blocking(move || known.is(&given));
        let is_right = checking.await.unwrap_or(false);
        if is_right {
            logins().insert(name.to_owned(), Login { checked, tag });
        }
        is_right
    }

    /// The user with this token.
    pub(crate) fn user_of(&self, token: &str) -> Option<String> {
        let tokens = self.tokens.read().unwrap_or_else(PoisonError::into_inner);
        tokens.get(&TokenDigest::of(token)).cloned()
    }

    /// Whether the node knows the users. Until then, a right password looks wrong.
    pub(crate) fn has_users(&self) -> bool {
        self.users.read().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Takes over what was read.
    pub(crate) fn learn(&self, users: BTreeMap<String, User>) {
        self.logins
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|name, _| users.contains_key(name));
        let tokens = users
            .iter()
            .flat_map(|(name, user)| user.tokens.iter().map(|token| (token.clone(), name.clone())));
        *self.tokens.write().unwrap_or_else(PoisonError::into_inner) = tokens.collect();
        let mut known = self.users.write().unwrap_or_else(PoisonError::into_inner);
        if known.as_ref() != Some(&users) {
            *known = Some(users);
            drop(known);
            self.changed.send_replace(());
        }
    }

    /// Whether anything depends on the users.
    pub(crate) fn needs_users(&self) -> bool {
        self.config.enabled || self.needs_passwords
    }

    /// Whether [`Self::set_decoy_key`] was called.
    pub(crate) fn has_decoy_key(&self) -> bool {
        self.decoy_key.get().is_some()
    }

    /// Sets the key that makes the salts of unknown users. The first one stays.
    pub(crate) fn set_decoy_key(&self, key: hmac::Key) {
        self.decoy_key.get_or_init(|| key);
    }
}

#[cfg(test)]
mod tests {
    use starling_wire::KeyspaceSettings;

    use super::*;
    use crate::config::Names;

    fn access(users: &[(&str, &str, &[Right])]) -> Access {
        let admins = Names(vec!["root".to_owned()]);
        let access = Access::new(AccessConfig { enabled: true, admins }, false, 7);
        let mut known = BTreeMap::<String, User>::new();
        for (name, keyspaces, rights) in users {
            let user = known.entry((*name).to_owned()).or_default();
            user.grants.insert((*keyspaces).to_owned(), rights.iter().copied().collect());
        }
        access.learn(known);
        access
    }

    #[test]
    fn a_client_may_do_what_it_was_granted() {
        use Right::{Admin, Read, Write};
        let access = access(&[
            ("ann", "orders", &[Read, Write]),
            ("ann", "logs.*", &[Read]),
            ("bob", "*", &[Read]),
            ("eve", "*", &[Admin]),
        ]);
        let may = |who: &str, right, keyspace: &str| {
            let who = Principal::Named(who.to_owned());
            access.check_need(&who, Need::In(right, keyspace)).is_ok()
        };
        assert!(may("ann", Read, "orders") && may("ann", Write, "orders"));
        assert!(!may("ann", Admin, "orders") && !may("ann", Read, "orders2"));
        assert!(may("ann", Read, "logs.web") && !may("ann", Write, "logs.web"));
        assert!(may("bob", Read, "orders") && !may("bob", Write, "orders"));
        assert!(!may("bob", Read, USERS), "it has the keys of passwords");
        assert!(may("eve", Write, "orders") && may("eve", Write, USERS));
        assert!(may("root", Admin, USERS) && !may("nobody", Read, "orders"));
        let anonymous = access.check_need(&Principal::Anonymous, Need::In(Read, "orders"));
        assert_eq!(anonymous.unwrap_err().code, ErrorCode::Forbidden);
        assert!(access.check_need(&Principal::Node, Need::Everywhere(Admin)).is_ok());
        assert!(access.check_need(&Principal::Anonymous, Need::Nothing).is_ok());
    }

    #[test]
    fn nobody_but_admins_may_do_anything_until_the_users_are_known() {
        let access = access(&[]);
        *access.users.write().unwrap() = None;
        let need = Need::In(Right::Read, "orders");
        let check = |who: &str| access.check_need(&Principal::Named(who.to_owned()), need);
        assert_eq!(check("ann").unwrap_err().code, ErrorCode::NotReady);
        assert!(check("root").is_ok());
    }

    #[tokio::test]
    async fn a_password_counts_until_it_is_changed() {
        let access = access(&[("ann", "*", &[Right::Read])]);
        let set = |password: &str, salt| {
            let mut users = access.users.write().unwrap();
            let ann = users.as_mut().unwrap().get_mut("ann").unwrap();
            ann.password = Some(Password::new(password, [salt; 16]));
        };
        assert!(!access.is_password("ann", "").await, "she has none");
        set("old", 1);
        for _ in 0..2 {
            assert!(access.is_password("ann", "old").await);
            assert!(!access.is_password("ann", "new").await);
        }
        set("new", 2);
        assert!(access.is_password("ann", "new").await);
        assert!(!access.is_password("ann", "old").await);
        assert!(!access.is_password("bob", "new").await);
    }

    #[test]
    fn only_the_right_password_is_answered_without_hashing() {
        use futures_util::FutureExt;
        let access = access(&[("ann", "*", &[Right::Read])]);
        let password = Some(Password::new("right", [1; 16]));
        access.users.write().unwrap().as_mut().unwrap().get_mut("ann").unwrap().password = password;
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build();
        let runtime = runtime.unwrap();
        assert!(runtime.block_on(access.is_password("ann", "right")));

        // The only thread that could hash is kept busy.
        let (_release, released) = std::sync::mpsc::sync_channel::<()>(1);
        runtime.spawn_blocking(move || released.recv());
        let _entered = runtime.enter();
        assert_eq!(access.is_password("ann", "right").now_or_never(), Some(true));
        assert_eq!(access.is_password("ann", "wrong").now_or_never(), None);
        assert_eq!(access.is_password("nobody", "wrong").now_or_never(), None);
    }

    #[test]
    fn a_token_counts_until_it_is_removed() {
        let access = access(&[("ann", "*", &[Right::Read])]);
        let (token, digest) = TokenDigest::draw().unwrap();
        assert_eq!(access.user_of(&token), None);
        let with =
            |tokens| BTreeMap::from([("ann".to_owned(), User { tokens, ..User::default() })]);
        access.learn(with([digest].into()));
        assert_eq!(access.user_of(&token).as_deref(), Some("ann"));
        assert_eq!(access.user_of(&token[1..]), None);
        access.learn(with([].into()));
        assert_eq!(access.user_of(&token), None);
    }

    #[test]
    fn groups_are_for_readers_and_deleted_by_admins() {
        let group = |request| Request::Group { group: "billing".into(), request };
        let (describe, delete) = (group(GroupRequest::Describe), group(GroupRequest::Delete));
        let rights = access(&[("ann", "orders", &[Right::Read]), ("bob", "*", &[Right::Write])]);
        let may = |who: &str, request| rights.check(&Principal::Named(who.into()), request).is_ok();
        assert!(may("ann", &describe) && !may("bob", &describe) && !may("nobody", &describe));
        assert!(may("root", &delete) && !may("ann", &delete));
        let open = Access::new(AccessConfig::default(), false, 7);
        assert!(open.check(&Principal::Anonymous, &delete).is_ok());
    }

    #[test]
    fn keyspaces_are_made_by_their_admins() {
        let access = access(&[("ann", "orders*", &[Right::Admin]), ("bob", "*", &[Right::Write])]);
        let settings = KeyspaceSettings { name: "orders.new".into(), ..Default::default() };
        let create = Request::KeyspaceCreate { settings };
        assert!(access.check(&Principal::Named("ann".to_owned()), &create).is_ok());
        assert!(access.check(&Principal::Named("bob".to_owned()), &create).is_err());
    }
}
