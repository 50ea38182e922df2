//! Who may do what. Clients are known by the name in their certificate, by a password or by a
//! token, and have the rights that their [`User`] in the keyspace [`USERS`] gives them.
//!
//! Invariants:
//!
//! - `handle` asks here about every request and subscription, whatever the listener.
//! - Until a user's partition has been read, the user may do nothing, unless it is an admin of the
//!   configuration. Other partitions make no difference.
//! - Without `access.enabled`, clients may do nothing unless the cluster is known not to require
//!   logins.
//! - The certificate of a node lets it join, but not change the ring in any other way.
//! - A right to all keyspaces does not include those of the system, except for admins.
//! - A refused login takes the same work and shows the same kind of salt whether or not the user
//!   exists.

pub(crate) mod exposure;
mod freshness;
mod need;
mod password;
pub(crate) mod requirement;
mod token;
mod user;

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError, RwLock, RwLockReadGuard};

use ring::hmac;
use starling_clock::NodeId;
use starling_core::Instant;
use starling_core::keyspaces::is_internal;
use starling_wire::{ErrorCode, Request, RingRequest, UsersStatus, WireError};
use subtle::ConstantTimeEq;
use tokio::sync::watch;

pub(crate) use freshness::Freshness;
pub use freshness::users_trouble;
pub(crate) use need::Need;
pub use password::{Password, Scram, ScramKeys};
pub(crate) use requirement::Requirement;
pub use token::TokenDigest;
pub use user::{GROUP_PREFIX, Right, User};

use crate::config::AccessConfig;

/// The keyspace of all users: by name, as JSON.
pub const USERS: &str = "_users";

/// A client, as far as rights are concerned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Principal {
    /// This node itself.
    Node,
    /// Whoever has the certificate of the node with this id.
    Peer(NodeId),
    /// The client with this name.
    Named(String),
    /// Nobody has asked who it is.
    Anonymous,
}

/// Whether a client has the kind of certificate that a request about the ring needs.
fn check_certificate(who: &Principal, request: &RingRequest) -> Result<(), WireError> {
    let text = match (who, request) {
        (_, RingRequest::Join { node, .. }) if *who != Principal::Peer(node.0) => {
            format!("only the certificate of node {} lets it join", node.0)
        }
        (
            _,
            RingRequest::Join { .. }
            | RingRequest::Status
            | RingRequest::Placement
            | RingRequest::History,
        )
        | (Principal::Node | Principal::Named(_) | Principal::Anonymous, _) => return Ok(()),
        (Principal::Peer(_), _) => {
            "the certificate of a node cannot change the ring: use that of a client".to_owned()
        }
    };
    Err(WireError::new(ErrorCode::Forbidden, text))
}

/// What has been read of the users' keyspace.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known {
    /// By name, as their partitions were last read.
    pub(crate) users: BTreeMap<String, User>,
    pub(crate) freshness: Freshness,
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
    decoy_key: RwLock<Option<hmac::Key>>,
    known: RwLock<Known>,
    /// The users by their tokens.
    tokens: RwLock<BTreeMap<TokenDigest, String>>,
    /// Users whose password was checked: checking it again would take some milliseconds each time.
    logins: Mutex<BTreeMap<String, Login>>,
    changed: watch::Sender<()>,
    requirement: Requirement,
}

#[derive(Debug)]
struct Login {
    checked: Password,
    /// Of the right password, under [`Access::secret`].
    tag: hmac::Tag,
}

impl Access {
    pub(crate) fn new(config: AccessConfig, needs_passwords: bool, secret: u64) -> Self {
        let (decoy_key, known, tokens, logins) = Default::default();
        let (changed, _) = watch::channel(());
        let requirement = Requirement::new(changed.clone(), config.enabled);
        Self {
            config,
            needs_passwords,
            secret,
            decoy_key,
            known,
            tokens,
            logins,
            changed,
            requirement,
        }
    }

    /// The cluster's requirement of logins.
    pub(crate) fn requirement(&self) -> &Requirement {
        &self.requirement
    }

    /// Whether every client may do everything.
    pub(crate) fn is_open(&self) -> bool {
        !self.config.enabled && self.refusal().is_none()
    }

    /// Why this node serves no clients, if it lacks `access.enabled` and the cluster may require it.
    pub(crate) fn refusal(&self) -> Option<&'static str> {
        if self.config.enabled {
            return None;
        }
        match self.requirement.get() {
            None => Some(requirement::UNKNOWN),
            Some(logins) => logins.are_required.then_some(requirement::UNMET),
        }
    }

    /// Whether clients may do only what they were granted.
    pub(crate) fn is_enabled(&self) -> bool {
        self.config.enabled
    }

    /// Whether a client may use only the consumer groups that it was granted.
    pub(crate) fn needs_group_grants(&self) -> bool {
        self.config.group_grants
    }

    /// The users by name, with the admins of the configuration as admins of all keyspaces.
    pub(crate) fn users(&self) -> BTreeMap<String, User> {
        let mut users = self.known().users.clone();
        for admin in &self.config.admins.0 {
            let user = users.entry(admin.clone()).or_default();
            user.grants.insert("*".to_owned(), [Right::Admin].into());
        }
        users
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
        if let Request::Update { keyspace, .. } = request {
            // Its answer has the value.
            self.check_need(who, Need::In(Right::Read, keyspace))?;
        }
        if let Request::Transaction { steps } | Request::LabeledTransaction { steps, .. } = request
        {
            steps.iter().flat_map(Need::of_step).try_for_each(|need| self.check_need(who, need))?;
        }
        if let Request::Contract { keyspace, request: starling_wire::ContractRequest::Get } =
            request
            && self.check_need(who, Need::In(Right::Write, keyspace)).is_ok()
        {
            // A writer has to know the schema too.
            return Ok(());
        }
        if let Request::Ring(request) = request {
            check_certificate(who, request)?;
        }
        if let (&Request::RequireLogins(are_required), false) = (request, self.config.enabled) {
            if are_required {
                // On an open cluster, any client could shut out all others for good.
                let text = "this node lacks access.enabled: set that on all nodes first";
                return Err(WireError::new(ErrorCode::Forbidden, text));
            }
            // The way out if no node has the setting any more.
            if matches!(who, Principal::Named(name) if self.config.admins.0.contains(name)) {
                return Ok(());
            }
        }
        self.check_need(who, Need::of(request))
    }

    /// Whether a client has what is needed.
    ///
    /// # Errors
    /// Why not.
    pub(crate) fn check_need(&self, who: &Principal, need: Need<'_>) -> Result<(), WireError> {
        if matches!((who, need), (Principal::Anonymous, Need::In(_, name)) if is_internal(name)) {
            // Who can write there can give itself any right.
            let text = "keyspaces of the system can only be used with a certificate";
            return Err(WireError::new(ErrorCode::Forbidden, text));
        }
        let is_node = matches!(who, Principal::Node | Principal::Peer(_));
        if is_node || need == Need::Nothing {
            return Ok(());
        }
        if !self.config.enabled {
            return self
                .refusal()
                .map_or(Ok(()), |why| Err(WireError::new(ErrorCode::NotReady, why)));
        }
        let name = match who {
            Principal::Named(name) => name.as_str(),
            _ => "",
        };
        if !name.is_empty() && self.config.admins.0.iter().any(|admin| admin == name) {
            return Ok(());
        }
        let known = self.known();
        if !known.freshness.covers(name) {
            let text = "the node has not read the users yet: try again, or use another node";
            return Err(WireError::new(ErrorCode::NotReady, text));
        }
        let user = known.users.get(name);
        let is_allowed = |right, keyspace: &str| {
            let is_system = is_internal(keyspace);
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
            Need::InGroup(right, group) => {
                let is_open = right == Right::Read && !self.config.group_grants;
                let has = |user: &User| {
                    user.has_in_group(right, Some(group)) || (is_open && user.has_anywhere(right))
                };
                (right, group, user.is_some_and(has))
            }
            Need::InQueue { right, keyspace, queue } => {
                drop(known);
                return self.check_queue(who, right, keyspace, queue);
            }
            Need::GroupList => {
                let has = |user: &User| {
                    user.has_anywhere(Right::Read) || user.has_in_group(Right::Read, None)
                };
                (Right::Read, "any keyspace or group", user.is_some_and(has))
            }
        };
        if is_allowed {
            return Ok(());
        }
        let who = if name.is_empty() { "an unnamed client" } else { name };
        let prefix = if matches!(need, Need::InGroup(..)) { GROUP_PREFIX } else { "" };
        let text = format!(
            "{who} lacks the right to {right} {prefix}{place}: one of access.admins can grant it (starling user grant)"
        );
        Err(WireError::new(ErrorCode::Forbidden, text))
    }

    /// Checks a [`Need::InQueue`].
    fn check_queue(
        &self,
        who: &Principal,
        right: Right,
        keyspace: &str,
        queue: &str,
    ) -> Result<(), WireError> {
        self.check_need(who, Need::In(Right::Read, keyspace))?;
        self.check_need(who, Need::InGroup(right, queue)).or_else(|refusal| {
            self.check_need(who, Need::In(Right::Admin, keyspace)).map_err(|_| refusal)
        })
    }

    /// The keys to check a client's password with. For a user that is unknown or has no password,
    /// keys that fit none, with a salt that is as lasting as a real one.
    pub(crate) fn password(&self, name: &str) -> Password {
        // Without a key there has never been a user, so there is nobody to hide.
        let no_key = || hmac::Key::new(hmac::HMAC_SHA256, &[]);
        let key = self.decoy_key.read().unwrap_or_else(PoisonError::into_inner).clone();
        let tag = hmac::sign(&key.unwrap_or_else(no_key), name.as_bytes());
        let decoy = Password::decoy(*tag.as_ref().first_chunk().expect("SHA-256 has 32 bytes"));
        let known = self.known();
        known.users.get(name).and_then(|user| user.password.as_ref()).unwrap_or(&decoy).clone()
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

    /// Whether the node knows all users. Until then, a right password or token may look wrong.
    pub(crate) fn has_users(&self) -> bool {
        self.known().freshness.covers_all()
    }

    /// Whether the node knows if there is such a user.
    pub(crate) fn has_read(&self, name: &str) -> bool {
        self.known().freshness.covers(name)
    }

    /// Whether a user or an admin of the configuration has this name.
    pub(crate) fn is_user(&self, name: &str) -> bool {
        self.config.admins.0.iter().any(|admin| admin == name)
            || self.known().users.contains_key(name)
    }

    /// How well the node knows the users.
    pub(crate) fn users_status(&self, now: Instant) -> UsersStatus {
        if self.needs_users() { self.known().freshness.status(now) } else { UsersStatus::default() }
    }

    fn known(&self) -> RwLockReadGuard<'_, Known> {
        self.known.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes over what was read.
    pub(crate) fn learn(&self, read: Known) {
        self.logins
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|name, _| read.users.contains_key(name));
        let tokens = read
            .users
            .iter()
            .flat_map(|(name, user)| user.tokens.iter().map(|token| (token.clone(), name.clone())));
        *self.tokens.write().unwrap_or_else(PoisonError::into_inner) = tokens.collect();
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let has_changed = known.users != read.users;
        *known = read;
        drop(known);
        if has_changed {
            self.changed.send_replace(());
        }
    }

    /// Takes these for all users that there are.
    #[cfg(test)]
    pub(crate) fn learn_all(&self, users: BTreeMap<String, User>) {
        let mut freshness = Freshness::default();
        freshness.note_read(0, Instant(0));
        self.learn(Known { users, freshness });
    }

    /// Whether anything depends on the users.
    pub(crate) fn needs_users(&self) -> bool {
        self.config.enabled || self.needs_passwords
    }

    /// Sets the key that makes the salts of unknown users.
    pub(crate) fn set_decoy_key(&self, key: hmac::Key) {
        *self.decoy_key.write().unwrap_or_else(PoisonError::into_inner) = Some(key);
    }
}

#[cfg(test)]
mod tests {
    use starling_core::keyspaces::Logins;
    use starling_wire::{GroupRequest, KeyspaceSettings, QueueRequest, RingEdit};

    use super::*;
    use crate::config::Names;

    fn access(users: &[(&str, &str, &[Right])]) -> Access {
        let admins = Names(vec!["root".to_owned()]);
        let access =
            Access::new(AccessConfig { enabled: true, admins, group_grants: false }, false, 7);
        let mut known = BTreeMap::<String, User>::new();
        for (name, keyspaces, rights) in users {
            let user = known.entry((*name).to_owned()).or_default();
            user.grants.insert((*keyspaces).to_owned(), rights.iter().copied().collect());
        }
        access.learn_all(known);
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
    fn a_queue_needs_its_keyspace_and_the_group_of_its_name() {
        use Right::{Admin, Read, Write};
        let mut access = access(&[
            ("reader", "orders", &[Read]),
            ("writer", "orders", &[Write]),
            ("owner", "orders", &[Admin]),
            ("worker", "orders", &[Read]),
            ("worker", "group:ship*", &[Read]),
            ("operator", "orders", &[Read]),
            ("operator", "group:shipping", &[Admin]),
            ("stranger", "people", &[Admin]),
            ("stranger", "group:*", &[Admin]),
        ]);
        let allowed = |access: &Access, request: QueueRequest| {
            let request =
                Request::Queue { keyspace: "orders".into(), queue: "shipping".into(), request };
            let mut users = vec!["reader", "writer", "owner", "worker", "operator", "stranger"];
            users.retain(|it| access.check(&Principal::Named((*it).to_owned()), &request).is_ok());
            users.join(" ")
        };
        let receive = || QueueRequest::Receive { max: 1, wait_ms: 0 };
        assert_eq!(allowed(&access, receive()), "reader owner worker operator");
        assert_eq!(allowed(&access, QueueRequest::Drop), "owner operator");
        access.config.group_grants = true;
        assert_eq!(allowed(&access, receive()), "owner worker operator");
    }

    #[test]
    fn nobody_but_admins_may_do_anything_until_the_users_are_known() {
        let access = access(&[]);
        access.learn(Known::default());
        let need = Need::In(Right::Read, "orders");
        let check = |who: &str| access.check_need(&Principal::Named(who.to_owned()), need);
        assert_eq!(check("ann").unwrap_err().code, ErrorCode::NotReady);
        assert!(check("root").is_ok());
    }

    #[tokio::test]
    async fn a_password_counts_until_it_is_changed() {
        let access = access(&[("ann", "*", &[Right::Read])]);
        let set = |password: &str, salt| {
            let mut known = access.known.write().unwrap();
            let ann = known.users.get_mut("ann").unwrap();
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
        access.known.write().unwrap().users.get_mut("ann").unwrap().password = password;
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
        access.learn_all(with([digest].into()));
        assert_eq!(access.user_of(&token).as_deref(), Some("ann"));
        assert_eq!(access.user_of(&token[1..]), None);
        access.learn_all(with([].into()));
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
        open.requirement().set(Logins::default());
        assert!(open.check(&Principal::Anonymous, &delete).is_ok());
    }

    #[test]
    fn a_node_without_the_setting_serves_clients_only_if_logins_are_known_to_be_optional() {
        let admins = Names(vec!["root".to_owned()]);
        let lax = Access::new(AccessConfig { admins, ..AccessConfig::default() }, false, 7);
        let [ann, root] = ["ann", "root"].map(|name| Principal::Named(name.into()));
        let code = |who: &Principal, request| lax.check(who, &request).err().map(|it| it.code);
        let data = || Request::KeyspaceFacts { keyspace: "orders".into() };
        assert_eq!(code(&ann, data()), Some(ErrorCode::NotReady), "a new disk");

        lax.requirement().set(Logins::default());
        assert!(lax.is_open() && code(&Principal::Anonymous, data()).is_none());
        assert_eq!(code(&root, Request::RequireLogins(true)), Some(ErrorCode::Forbidden));

        let streams = lax.watch();
        lax.requirement().set(Logins { are_required: true, ..Logins::default() });
        assert!(!lax.is_open() && streams.has_changed().unwrap());
        for who in [&ann, &root, &Principal::Anonymous] {
            assert_eq!(code(who, data()), Some(ErrorCode::NotReady));
            assert_eq!(code(who, Request::Health), None);
        }
        assert_eq!(code(&Principal::Peer(NodeId(2)), data()), None);
        assert_eq!(code(&ann, Request::RequireLogins(false)), Some(ErrorCode::NotReady));
        assert_eq!(code(&root, Request::RequireLogins(false)), None);

        let strict = access(&[("ann", "orders", &[Right::Admin])]);
        let lifts = |who| strict.check(who, &Request::RequireLogins(false)).is_ok();
        assert!(lifts(&root) && !lifts(&ann));
    }

    #[test]
    fn groups_are_granted_by_their_names() {
        use Right::{Admin, Read};
        let mut access = access(&[
            ("ann", "*", &[Read]),
            ("bob", "group:billing*", &[Read]),
            ("bob", "group:billing.old", &[Admin]),
            ("eve", "*", &[Admin]),
            ("gus", "gr*", &[Admin]),
        ]);
        for needs_grants in [false, true] {
            access.config.group_grants = needs_grants;
            let may =
                |who: &str, need| access.check_need(&Principal::Named(who.into()), need).is_ok();
            let (uses, deletes) = (|it| Need::InGroup(Read, it), |it| Need::InGroup(Admin, it));
            assert_eq!(
                [may("ann", uses("billing")), may("gus", uses("billing"))],
                [!needs_grants; 2]
            );
            assert!(may("bob", uses("billing.eu")) && !may("bob", uses("audit")));
            assert!(may("bob", deletes("billing.old")) && !may("bob", deletes("billing")));
            assert!(may("eve", deletes("audit")) && !may("gus", deletes("audit")));
            assert!(may("bob", Need::GroupList) && !may("nobody", Need::GroupList));
            assert!(
                !may("bob", Need::Anywhere(Admin)) && !may("bob", Need::In(Read, "group:billing"))
            );
        }
    }

    #[test]
    fn a_partition_that_was_not_read_affects_only_its_users() {
        let access = access(&[("ann", "*", &[Right::Read])]);
        let mut known = Known { freshness: Freshness::default(), ..access.known().clone() };
        known.freshness.resize(16);
        known.freshness.note_read(known.freshness.partition_of(b"ann"), Instant(0));
        access.learn(known);
        let check = |who: &str| {
            access.check_need(&Principal::Named(who.into()), Need::In(Right::Read, "orders"))
        };
        assert!(check("ann").is_ok() && !access.has_users());
        assert_eq!(check("bob").unwrap_err().code, ErrorCode::NotReady);
    }

    #[test]
    fn admins_change_the_ring_and_nodes_join_it() {
        let access = access(&[("ann", "orders", &[Right::Admin]), ("eve", "*", &[Right::Admin])]);
        let may = |who: &Principal, request| access.check(who, &Request::Ring(request)).is_ok();
        let [ann, eve] = ["ann", "eve"].map(|name| Principal::Named(name.into()));
        let [four, five] = [4, 5].map(|id| Principal::Peer(NodeId(id)));
        let change =
            |edit| RingRequest::Change { edit, dry_run: false, force: false, accept_loss: false };
        let replicate =
            |name: &str| change(RingEdit::Replication { keyspace: name.into(), replication: 3 });
        assert!(may(&ann, replicate("orders")) && !may(&ann, replicate("default")));
        for request in [change(RingEdit::Cancel), RingRequest::Throttle { bytes_per_second: None }]
        {
            assert!(may(&eve, request.clone()) && !may(&ann, request.clone()));
            assert!(!may(&four, request));
        }
        let (node, address) = (NodeId(4).into(), "192.0.2.4:7400".into());
        let join = RingRequest::Join { node, address, zone: "".into(), weight: 1 };
        assert!(may(&four, join.clone()) && !may(&five, join.clone()) && !may(&eve, join));
        assert!(may(&ann, RingRequest::Status));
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
