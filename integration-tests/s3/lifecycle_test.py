"""Lifecycle rules, and the sweep that applies them."""

from datetime import datetime

from cluster import Cluster, wait_until
from features_test import Upload
from quick_test import code_of, keys_of, read
from s3_gateway import Gateway, User

PAST = {"Date": datetime.fromisoformat("2020-01-01T00:00:00+00:00")}


def rule(prefix, **more):
    return {"ID": prefix, "Status": "Enabled", "Filter": {"Prefix": prefix}, "Expiration": {"Days": 30}, **more}


def set_rules(s3, bucket, rules):
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})


def test_rules_are_stored_exactly_or_refused(gateway, s3, bucket, cluster):
    rules = [
        rule("a/", AbortIncompleteMultipartUpload={"DaysAfterInitiation": 2}),
        rule("b", Status="Disabled", Expiration=PAST),
    ]
    set_rules(s3, bucket, rules)
    tag = {"Key": "k", "Value": "v"}
    for change, code in [
        ({"Filter": {"Tag": tag}}, "NotImplemented"),
        ({"Filter": {"And": {"Prefix": "c/", "Tags": [tag]}}}, "NotImplemented"),
        ({"Filter": {"ObjectSizeGreaterThan": 1}}, "NotImplemented"),
        ({"Transitions": [{"Days": 1, "StorageClass": "GLACIER"}]}, "NotImplemented"),
        ({"Expiration": {"Days": 0}}, "InvalidArgument"),
        ({"ID": "a/"}, "InvalidArgument"),
    ]:
        assert code_of(set_rules, s3=s3, bucket=bucket, rules=[*rules, rule("c/", **change)]) == code, change
    cluster.run("chmod", "777", f"/{bucket}")
    assert code_of(set_rules, s3=gateway.client(User.of(cluster, "bob")), bucket=bucket, rules=rules) == "AccessDenied"
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == rules
    listed = cluster.records("lifecycle", "ls", f"/{bucket}")
    assert [(it["prefix"], it["enabled"], it["user"]) for it in listed] == [("a/", True, "ann"), ("b", False, "ann")]
    s3.delete_bucket_lifecycle(Bucket=bucket)
    assert code_of(s3.get_bucket_lifecycle_configuration, Bucket=bucket) == "NoSuchLifecycleConfiguration"


def test_the_sweep_acts_as_its_user_and_survives_a_failover(binary, tmp_path):
    options = {"namenodes": 3, "secure": True, "namenode_settings": 'lifecycle_interval = "1s"'}
    with Cluster(binary, tmp_path, **options) as cluster, Gateway(cluster) as gateway:
        ann = User.of(cluster, "ann")
        s3 = gateway.client(ann)
        s3.create_bucket(Bucket="logs")
        # The files that Ann may not delete fill more than a page, so the sweep must get past them.
        protected = [f"old/admin/{it}" for it in range(130)]
        kept = sorted([*protected, "disabled/key", "old/marker/", "older", "young/key"])
        due = [f"old/day-{it % 2}/{it}" for it in range(140)]
        for key in (*kept, *due):
            s3.put_object(Bucket="logs", Key=key, Body=b"data" if key == due[0] else b"")
        cluster.run("chown", "-R", "bob", "/logs/old/admin")
        cluster.run("snapshot", "create", "/logs", "before")
        rules = [rule("old/", Expiration=PAST), rule("young/"), rule("disabled/", Expiration=PAST, Status="Disabled")]
        set_rules(s3, "logs", rules)
        wait_until("the files expire", lambda: not keys_of(s3, "logs", Prefix="old/day-"))
        changes = cluster.records(*ann.options, "history", "ls", "-R", "/logs")
        expired = {it["path"]: it for it in changes if not it["is_directory"]}
        assert set(expired) == {f"/logs/{it}" for it in due}
        assert {(it["change"], it["user"]) for it in expired.values()} == {("deleted", "ann")}
        assert cluster.run(*ann.options, "cat", expired[f"/logs/{due[0]}"]["version"]) == b"data"
        assert read(s3, "logs", f".snapshot/before/{due[0]}") == b"data"
        wait_until("a warning is logged", lambda: "cannot apply all lifecycle" in cluster.leader().log.read_text())

        ages = ["--expire-after", "1s", "--abort-uploads-after", "1s"]
        cluster.run(*ann.options, "lifecycle", "set", "/logs", "--prefix", "tmp/", *ages)
        cluster.leader().kill()
        cluster.leader()
        s3.put_object(Bucket="logs", Key="tmp/key")
        staying = Upload(s3, "logs", "young/parts")
        abandoned = Upload(s3, "logs", "tmp/parts")
        wait_until("the new leader expires a file", lambda: not keys_of(s3, "logs", Prefix="tmp/"))
        wait_until("it aborts an upload", lambda: len(cluster.records("uploads", "ls")) < 2)
        assert code_of(abandoned.add, number=1, data=b"part") == "NoSuchUpload"
        staying.add(1, b"part")
        assert keys_of(s3, "logs") == kept
