//! The users file, and the account databases that Samba reads.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::is_plain;
use crate::nt_hash::nt_hash;

const NAME_MAX: usize = 64;
const PASSWORD_MIN: usize = 8;

/// Samba derives a 32-bit Windows ID from twice the user or group ID.
const ID_MAX: u32 = 2_147_483_000;

/// The accounts that Samba itself needs. Nobody can log in with them.
const BUILT_IN: [(&str, u32); 2] = [("root", 0), ("nobody", 65534)];

/// The content of a valid users file.
#[derive(Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub(crate) struct Users {
    users: Vec<User>,
}

#[derive(Deserialize, PartialEq)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct User {
    pub name: String,
    password: String,
    uid: u32,
    gid: u32,
    #[serde(default)]
    groups: Vec<u32>,
    /// Names of shares, or `*`.
    shares: Vec<String>,
    #[serde(default)]
    pub read_only: bool,
}

impl User {
    fn may_use(&self, share: &str) -> bool {
        self.shares
            .iter()
            .any(|name| (name == "*" && self.exception().is_none()) || name.eq_ignore_ascii_case(share))
    }

    /// An entry beside `*` that no share can have as its name, such as `!secret`. It may be meant as an exception, so `*` then
    /// grants nothing.
    fn exception(&self) -> Option<&str> {
        let names = || self.shares.iter().map(String::as_str);
        let invalid = names().find(|name| *name != "*" && !is_plain(name));
        invalid.filter(|_| names().any(|name| name == "*"))
    }

    /// Whether this entry allows all that a session of `earlier` can do on these shares.
    fn covers(&self, earlier: &User, shares: &[&str]) -> bool {
        self.name.eq_ignore_ascii_case(&earlier.name)
            && (&self.password, self.uid, self.gid) == (&earlier.password, earlier.uid, earlier.gid)
            && earlier.groups.iter().all(|group| self.groups.contains(group))
            && (earlier.read_only || !self.read_only)
            && shares.iter().all(|share| self.may_use(share) || !earlier.may_use(share))
    }
}

impl Users {
    /// Parses and validates a users file. The error never contains a password.
    pub fn parse(text: &[u8]) -> Result<Users, String> {
        let parsed: Users = serde_json::from_slice(text).map_err(|error| describe(&error))?;
        let mut names: BTreeSet<String> = BUILT_IN.map(|(name, _)| name.to_owned()).into();
        let mut uids: BTreeSet<u32> = BUILT_IN.map(|(_, uid)| uid).into();
        for user in &parsed.users {
            let problem = if !is_plain(&user.name) || user.name.len() > NAME_MAX {
                format!("a name has up to {NAME_MAX} letters, digits, '.', '_' and '-'")
            } else if !names.insert(user.name.to_lowercase()) {
                "the name is reserved or used twice; names ignore case".to_owned()
            } else if !uids.insert(user.uid) {
                "each user needs a different uid, other than 0 and 65534".to_owned()
            } else if user.groups.iter().chain([&user.uid, &user.gid]).any(|id| *id > ID_MAX) {
                format!("IDs must be at most {ID_MAX}")
            } else if user.password.chars().count() < PASSWORD_MIN {
                format!("the password needs at least {PASSWORD_MIN} characters")
            } else {
                continue;
            };
            return Err(format!("user {:?}: {problem}", user.name));
        }
        Ok(parsed)
    }

    /// The users who may connect to a share.
    pub fn of_share<'a>(&'a self, share: &'a str) -> impl Iterator<Item = &'a User> {
        self.users.iter().filter(move |user| user.may_use(share))
    }

    /// Whether a session that began under `earlier` could do something on these shares that is no longer allowed.
    pub fn revokes(&self, earlier: &Users, shares: &[&str]) -> bool {
        earlier.users.iter().any(|old| !self.users.iter().any(|new| new.covers(old, shares)))
    }

    /// The users whose `*` grants nothing, each with the entry that is the cause.
    pub fn refused_wildcards(&self) -> Vec<(&str, &str)> {
        self.users.iter().filter_map(|user| Some((user.name.as_str(), user.exception()?))).collect()
    }

    /// The shares that are not among `served`, each after the user who names it.
    pub fn unknown_shares(&self, served: &[&str]) -> Vec<(&str, &str)> {
        let named = self
            .users
            .iter()
            .flat_map(|user| user.shares.iter().map(move |share| (user.name.as_str(), share.as_str())));
        named
            .filter(|&(_, share)| share != "*" && !served.iter().any(|name| name.eq_ignore_ascii_case(share)))
            .collect()
    }

    /// The accounts in the format of passwd(5).
    pub fn passwd(&self) -> String {
        let built_in = BUILT_IN.into_iter().map(|(name, id)| (name, id, id));
        let all = built_in.chain(self.users.iter().map(|user| (user.name.as_str(), user.uid, user.gid)));
        all.map(|(name, uid, gid)| format!("{name}:x:{uid}:{gid}:{name}:/:/bin/false\n")).collect()
    }

    /// The groups in the format of group(5).
    pub fn group(&self) -> String {
        let mut groups: BTreeMap<u32, Vec<&str>> = BUILT_IN.map(|(_, gid)| (gid, Vec::new())).into();
        for user in &self.users {
            groups.entry(user.gid).or_default();
            user.groups.iter().for_each(|gid| groups.entry(*gid).or_default().push(&user.name));
        }
        groups.iter().map(|(gid, members)| format!("group{gid}:x:{gid}:{}\n", members.join(","))).collect()
    }

    /// The password hashes in the format of smbpasswd(5): no LAN Manager hash, and passwords that never expire.
    pub fn smbpasswd(&self) -> String {
        let no_hash = "X".repeat(32);
        let line = |User { name, uid, password, .. }: &User| {
            format!("{name}:{uid}:{no_hash}:{}:[UX         ]:LCT-00000001:\n", nt_hash(password))
        };
        self.users.iter().map(line).collect()
    }
}

/// The parser quotes a value of the wrong type, which may be a password.
fn describe(error: &serde_json::Error) -> String {
    match error.to_string() {
        text if error.is_data()
            && !text.starts_with("missing field")
            && !text.starts_with("unknown field") =>
        {
            format!("unexpected value at line {} column {}", error.line(), error.column())
        }
        text => text,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::Users;

    /// Alice, who may use the share `a`, and Bob, who may read it and has one field changed.
    pub fn users(field: &str, value: Value) -> Result<Users, String> {
        let mut file = json!({"users": [
            {"name": "alice", "password": "Password", "uid": 1, "gid": 5, "groups": [7], "shares": ["A"]},
            {"name": "bob", "password": "Password", "uid": 2, "gid": 5, "shares": ["a"], "readOnly": true},
        ]});
        file["users"][1][field] = value;
        Users::parse(file.to_string().as_bytes())
    }

    #[test]
    fn accounts_have_their_ids_and_groups() {
        let users = users("groups", json!([7])).expect("valid");
        assert!(users.passwd().contains("\nbob:x:2:5:"));
        assert!(users.group().contains("\ngroup5:x:5:\ngroup7:x:7:alice,bob\n"));
    }

    #[test]
    fn only_a_loss_of_access_ends_sessions() {
        for (field, before, after, is_revoked) in [
            ("name", json!("bob"), json!("carol"), true),
            ("name", json!("bob"), json!("Bob"), false),
            ("password", json!("Password"), json!("Another one"), true),
            ("uid", json!(2), json!(3), true),
            ("gid", json!(5), json!(6), true),
            ("groups", json!([7]), json!([]), true),
            ("groups", json!([7]), json!([8, 7]), false),
            ("readOnly", json!(false), json!(true), true),
            ("readOnly", json!(true), json!(false), false),
            ("shares", json!(["*"]), json!(["a"]), true),
            ("shares", json!(["a", "gone"]), json!(["A", "b"]), false),
        ] {
            let [earlier, later] = [&before, &after].map(|value| users(field, value.clone()).expect("valid"));
            assert_eq!(later.revokes(&earlier, &["a", "b"]), is_revoked, "{field}: {before} to {after}");
        }
    }

    #[test]
    fn shares_that_are_not_served_are_found() {
        let users = users("shares", json!(["a", "*", "date"])).expect("valid");
        assert_eq!(users.unknown_shares(&["a", "data"]), [("bob", "date")]);
    }

    #[test]
    fn a_wildcard_beside_an_impossible_name_grants_nothing() {
        for (shares, allowed, refused) in [
            (json!(["*", "!secret"]), [false, false], Some("!secret")),
            (json!(["-secret", "data", "*"]), [true, false], Some("-secret")),
            (json!(["data", "!secret"]), [true, false], None),
            (json!(["*", "elsewhere"]), [true, true], None),
        ] {
            let users = users("shares", shares.clone()).expect("valid");
            let may_use = |share: &str| users.of_share(share).any(|user| user.name == "bob");
            assert_eq!(["data", "secret"].map(may_use), allowed, "{shares}");
            assert_eq!(users.refused_wildcards().pop(), refused.map(|name| ("bob", name)), "{shares}");
        }
    }

    #[test]
    fn bad_users_are_refused_without_showing_passwords() {
        for (field, value, expected) in [
            ("name", json!("bob\nguest ok = yes"), "a name has"),
            ("name", json!("@staff"), "a name has"),
            ("name", json!("ALICE"), "used twice"),
            ("name", json!("root"), "reserved"),
            ("uid", json!(0), "different uid"),
            ("uid", json!(1), "different uid"),
            ("gid", json!(u32::MAX), "at most"),
            ("password", json!("98765"), "at least 8"),
            ("password", json!(987_654_321), "unexpected value"),
            ("readonly", json!(true), "unknown field"),
        ] {
            let error = users(field, value).err().expect(expected);
            assert!(error.contains(expected) && !error.contains("98765"), "{error}");
        }
    }
}
