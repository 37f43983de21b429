//! Tests of parsing, changing and inheriting ACLs.

use super::*;

fn list(text: &str) -> Vec<AclEntry> {
    AclEntry::parse_list(text, true).unwrap()
}

fn remove(text: &str) -> AclChange {
    AclChange::Remove(AclEntry::parse_list(text, false).unwrap())
}

fn minimal(bits: u32) -> Acl {
    Acl::from_parts(Permissions::new(bits).unwrap(), [])
}

fn shown(acl: &Acl) -> String {
    acl.to_string().replace('\n', ",")
}

#[test]
fn entries_parse_in_the_forms_of_hadoop_and_of_linux() {
    assert_eq!(
        list("d:u:ann:rx, g:domain users:6,o:r"),
        list("default:user:ann:r-x,group:domain users:rw-,other::r--")
    );
    for text in [
        "",
        "user:ann",
        "user:ann:rr",
        "user:ann:rwz",
        "owner::rwx",
        "mask:ann:r",
        "u:a:r:r",
        "u::",
    ] {
        assert!(AclEntry::parse_list(text, true).is_err(), "{text}");
    }
    assert!(AclEntry::parse_list("user:ann:rwx", false).is_err());
}

#[test]
fn the_mask_follows_the_entries_unless_it_is_set() {
    let acl = minimal(0o640).changed(&AclChange::Modify(list("u:ann:rwx"))).unwrap();
    assert_eq!(shown(&acl), "user::rw-,user:ann:rwx,group::r--,mask::rwx,other::---");
    assert_eq!(acl.mode_bits(), 0o670);
    let limited = acl.changed(&AclChange::Modify(list("m::r"))).unwrap();
    assert_eq!(
        shown(&limited),
        "user::rw-,user:ann:rwx\t#effective:r--,group::r--,mask::r--,other::---"
    );
    assert_eq!(limited.changed(&remove("u:absent")).unwrap(), limited);
    assert!(acl.changed(&remove("mask")).is_err());
    assert!(acl.changed(&remove("other")).is_err());
    assert_eq!(
        shown(&acl.changed(&remove("u:ann")).unwrap()),
        "user::rw-,group::r--,mask::r--,other::---"
    );
    assert_eq!(acl.changed(&AclChange::RemoveAll).unwrap(), minimal(0o640));
    let extension = acl.extension().cloned();
    assert_eq!(Acl::from_parts(Permissions::new(0o670).unwrap(), extension), acl);
}

#[test]
fn a_default_acl_is_completed_and_then_inherited_within_the_mode() {
    let parent = minimal(0o750).changed(&AclChange::Set(list("d:g:team:rwx"))).unwrap();
    assert_eq!(parent.mode_bits(), 0o750);
    let file = parent.inherited(0o666, false).unwrap();
    assert_eq!(
        shown(&file),
        "user::rw-,group::r-x\t#effective:r--,group:team:rwx\t#effective:rw-,mask::rw-,other::---"
    );
    assert_eq!(file.inherited(0o666, false), None);
    assert_eq!(parent.inherited(0o777, true).unwrap().inherited(0o666, false), Some(file));
    assert_eq!(parent.changed(&AclChange::RemoveDefault).unwrap(), minimal(0o750));
    assert_eq!(
        parent.changed(&AclChange::Replace(list("u::7,g::0,o::0"))).unwrap(),
        minimal(0o700)
    );
}

#[test]
fn duplicates_and_too_many_entries_are_refused() {
    assert!(minimal(0).changed(&AclChange::Modify(list("u:a:r,u:a:w"))).is_err());
    let users = |count| {
        (0..count).map(|at| AclEntry::new(AclScope::Access, AclKind::User, &format!("u{at}"), 4))
    };
    assert!(minimal(0).changed(&AclChange::Modify(users(28).collect())).is_ok());
    assert!(minimal(0).changed(&AclChange::Modify(users(29).collect())).is_err());
}

#[test]
fn a_copy_without_the_acl_does_not_give_the_mask_to_the_group() {
    let copy = Permissions::new(0o664).unwrap().with_acl(true).for_copy().with_umask(0o002);
    assert_eq!((copy.bits(), copy.masked_bits(), copy.has_acl()), (0o644, 0o020, false));
}

#[test]
fn a_mode_without_its_acl_grants_no_user_more() {
    for (mode, extension, expected) in [
        (0o660, "u:bob:rw-,g::---", 0o600),
        (0o660, "u:bob:rw-,g::r--", 0o640),
        (0o640, "u:bob:rw-,g::rw-", 0o640),
        (0o664, "u:bob:rw-,g::---", 0o604),
        (0o644, "u:eve:---,g::r--", 0o600),
        (0o644, "g:guests:---,g::r--", 0o640),
        (0o1770, "d:u::rwx,d:g::---,d:o::---", 0o1770),
    ] {
        let acl = Acl::from_parts(Permissions::new(mode).unwrap(), list(extension));
        assert_eq!(acl.limit_mode(mode), expected, "{mode:o} with {extension}");
    }
}

#[test]
fn a_narrowed_acl_grants_what_both_grant() {
    let acl = |bits, more| match more {
        "" => minimal(bits),
        more => minimal(bits).changed(&AclChange::Modify(list(more))).unwrap(),
    };
    for (now, earlier, has_same_group, expected) in [
        (acl(0o660, ""), acl(0o644, ""), true, acl(0o640, "")),
        (acl(0o644, "u:eve:-"), acl(0o644, ""), true, acl(0o644, "u:eve:-")),
        (acl(0o644, ""), acl(0o644, "g:temps:-"), true, acl(0o644, "g:temps:-")),
        (acl(0o600, ""), acl(0o600, "u:eve:r"), true, acl(0o600, "")),
        (acl(0o640, "u:bob:rw"), acl(0o640, "u:bob:r"), true, acl(0o640, "u:bob:r")),
        (acl(0o640, "u:bob:rw"), acl(0o640, ""), true, acl(0o640, "")),
        (acl(0o600, "u:bob:rw,m::r"), acl(0o600, "u:bob:rw"), true, acl(0o600, "u:bob:r")),
        (acl(0o640, ""), acl(0o640, ""), false, acl(0o600, "")),
        (acl(0o644, ""), acl(0o604, ""), false, acl(0o600, "")),
        (acl(0o755, "d:u:bob:rx"), acl(0o755, "d:u:eve:rx"), true, acl(0o755, "d:u:bob:rx")),
    ] {
        let narrowed = now.narrowed_to(&earlier, has_same_group);
        assert_eq!(shown(&narrowed), shown(&expected), "{} and {}", shown(&now), shown(&earlier));
    }
}
