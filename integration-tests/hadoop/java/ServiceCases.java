import java.util.Arrays;
import java.util.List;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FsServerDefaults;
import org.apache.hadoop.fs.FsStatus;
import org.apache.hadoop.fs.StorageType;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.hdfs.protocol.HdfsConstants.DatanodeReportType;
import org.apache.hadoop.security.Credentials;

/** Questions about the cluster, probes for optional features, and the features that Doldam refuses. */
final class ServiceCases extends Cases {
    static void register() {
        probes();
        unsupported();
    }

    private static void probes() {
        add("service/defaults", c -> {
            FsServerDefaults d = c.fs.getServerDefaults(c.directory);
            return all(d.getBlockSize(), d.getReplication(), d.getBytesPerChecksum(), d.getChecksumType(),
                    d.getWritePacketSize(), d.getFileBufferSize(), d.getEncryptDataTransfer(), d.getTrashInterval());
        });
        add("service/capacity", c -> {
            FsStatus s = c.dfs().getStatus();
            return s.getRemaining() > 0 && s.getUsed() >= 0 && s.getCapacity() >= s.getRemaining();
        });
        for (var type : List.of(DatanodeReportType.LIVE, DatanodeReportType.DEAD, DatanodeReportType.ALL)) {
            add("service/" + type + " datanodes", c -> Arrays.stream(c.dfs().getDataNodeStats(type))
                    .map(it -> it.getAdminState() + " " + (it.getCapacity() > 0)).toList());
        }
        add("service/safe mode", c -> c.dfs().isInSafeMode());
        add("service/msync", c -> c.attempt(() -> c.dfs().msync()));
        add("service/HA state", c -> c.dfs().getClient().getHAServiceState());
        add("service/delegation tokens", c -> c.dfs().addDelegationTokens("yarn", new Credentials()).length);
        add("service/preferred block size", c -> c.make("f").dfs().getClient().getBlockSize(c.absolute("f")));
        add("service/encryption zone", c -> c.dfs().getEZForPath(c.directory));
        add("service/erasure coding policy", c -> c.dfs().getErasureCodingPolicy(c.directory));
        add("service/storage policy", c -> c.make("f").fs.getStoragePolicy(c.p("f")).getName());
        add("service/storage policies", c -> c.dfs().getAllStoragePolicies().stream().map(it -> it.getName()).toList());
        add("service/set the HOT policy", c -> c.attempt(() -> c.fs.setStoragePolicy(c.directory, "HOT")));
        add("service/unset the policy", c -> c.attempt(() -> c.fs.unsetStoragePolicy(c.directory)));
        add("service/ACL status", c -> {
            var acl = c.own(".", "ann", "staff", 01750).fs.getAclStatus(c.directory);
            return all(acl.getOwner(), acl.getGroup(), acl.isStickyBit(), acl.getEntries());
        });
    }

    private static void unsupported() {
        List<AclEntry> acl = AclEntry.parseAclSpec("user::rwx,user:ann:rwx,group::r-x,other::---", true);
        add("unsupported/setAcl", c -> c.attempt(() -> c.fs.setAcl(c.directory, acl)));
        add("unsupported/modifyAclEntries", c -> c.attempt(() -> c.fs.modifyAclEntries(c.directory, acl)));
        add("service/removeAcl", c -> c.attempt(() -> c.fs.removeAcl(c.directory)));
        add("service/setAcl with only the mode's entries", c -> {
            c.fs.setAcl(c.directory, AclEntry.parseAclSpec("user::rwx,group::r--,other::--x", true));
            return c.owner(".");
        });
        add("unsupported/COLD policy", c -> c.attempt(() -> c.fs.setStoragePolicy(c.directory, "COLD")));
        add("unsupported/create with the COLD policy", c ->
                c.change(() -> c.dfs().createFile(c.p("f")).storagePolicyName("COLD").build().close()));
        add("unsupported/create with erasure coding", c ->
                c.change(() -> c.dfs().createFile(c.p("f")).ecPolicyName("RS-6-3-1024k").build().close()));
        add("unsupported/erasure coding", c ->
                c.attempt(() -> c.dfs().setErasureCodingPolicy(c.directory, "RS-6-3-1024k")));
        add("unsupported/encryption zone", c -> c.attempt(() -> c.dfs().createEncryptionZone(c.directory, "key")));
        add("unsupported/quota by storage type", c ->
                c.attempt(() -> c.dfs().setQuotaByStorageType(c.directory, StorageType.SSD, 100)));
        add("unsupported/cache pools", c -> drain(c.dfs().listCachePools()).size());
        add("unsupported/symbolic link", c -> {
            FileSystem.enableSymlinks();
            return c.make("f").change(() -> c.fs.createSymlink(c.p("f"), c.p("link"), false));
        });
    }
}
