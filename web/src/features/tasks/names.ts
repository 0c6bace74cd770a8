import { t } from "@/i18n";

/** What a task of this type does. A type that is not listed is shown as it is. */
export function taskName(type: string, id?: string): string {
  if (type === "srvreload" && id === "networking") return t("Apply network changes");
  const names: Record<string, () => string> = {
    qmcreate: () => t("Create VM"),
    clusterupdate: () => t("Update"),
    "auth-realm-sync": () => t("Sync realm"),
    "auth-realm-sync-test": () => t("Preview realm sync"),
    acmeregister: () => t("Register ACME account"),
    acmeupdate: () => t("Update ACME account"),
    acmedeactivate: () => t("Deactivate ACME account"),
    acmenewcert: () => t("Order certificate"),
    acmerenew: () => t("Renew certificate"),
    acmerevoke: () => t("Revoke certificate"),
    launch: () => t("Launch"),
    qmdestroy: () => t("Destroy"),
    qmstart: () => t("Start"),
    qmstop: () => t("Stop"),
    qmshutdown: () => t("Shut down"),
    qmreboot: () => t("Reboot"),
    qmreset: () => t("Reset"),
    qmsuspend: () => t("Suspend"),
    qmresume: () => t("Resume"),
    qmconfig: () => t("Configure"),
    qmclone: () => t("Clone"),
    qmtemplate: () => t("Convert to template"),
    qmsnapshot: () => t("Take snapshot"),
    qmdelsnapshot: () => t("Delete snapshot"),
    qmrollback: () => t("Roll back"),
    qmigrate: () => t("Migration"),
    qmmove: () => t("Move disk"),
    qmexport: () => t("Export disk"),
    qmunlock: () => t("Unlock"),
    qmrestore: () => t("Restore"),
    vzdump: () => t("Backup"),
    verify: () => t("Verify backup"),
    prunebackups: () => t("Prune backups"),
    backupgc: () => t("Free backup space"),
    vzcreate: () => t("Create container"),
    vzmount: () => t("Mount"),
    vzunmount: () => t("Unmount"),
    vzfstrim: () => t("Trim volumes"),
    vzfsck: () => t("Check file system"),
    move_volume: () => t("Move disk"),
    push_file: () => t("Upload file"),
    pull_file: () => t("Download file"),
    vzmigrate: () => t("Migration"),
    resize: () => t("Resize disk"),
    hastart: () => t("HA start"),
    hastop: () => t("HA stop"),
    failover: () => t("Failover"),
    failback: () => t("Failback"),
    setaside: () => t("Preserve old disks"),
    migrateall: () => t("Migrate guests"),
    "bulk-start": () => t("Start guests"),
    "bulk-shutdown": () => t("Shut down guests"),
    "bulk-suspend": () => t("Suspend guests"),
    "bulk-migrate": () => t("Migrate guests"),
    startall: () => t("Start guests"),
    stopall: () => t("Shut down guests"),
    suspendall: () => t("Suspend guests"),
    wipedisk: () => t("Wipe disk"),
    diskinit: () => t("Initialize disk"),
    zfscreate: () => t("Create ZFS pool"),
    zfsremove: () => t("Destroy ZFS pool"),
    lvmcreate: () => t("Create volume group"),
    lvmremove: () => t("Destroy volume group"),
    lvmthincreate: () => t("Create thin pool"),
    lvmthinremove: () => t("Destroy thin pool"),
    dircreate: () => t("Create directory"),
    dirremove: () => t("Destroy directory"),
    delnode: () => t("Remove node"),
    orphanrestore: () => t("Restore orphaned guest"),
    clusterjoin: () => t("Join cluster"),
    clusterrecover: () => t("Recover cluster"),
    clusterrestore: () => t("Restore cluster"),
    aptupdate: () => t("Refresh package lists"),
    srvstart: () => t("Start service"),
    srvstop: () => t("Stop service"),
    srvrestart: () => t("Restart service"),
    reloadnetworkall: () => t("Apply guest networks"),
    srvreload: () => t("Reload service"),
    cephstart: () => t("Start Ceph"),
    cephstop: () => t("Stop Ceph"),
    cephsetflags: () => t("Set Ceph flags"),
    replicate: () => t("Replication"),
    replicasetup: () => t("Set up replication"),
    replicaverify: () => t("Verify replica"),
    imgcopy: () => t("Upload file"),
    imgdel: () => t("Delete volume"),
    download: () => t("Download file"),
    imgpull: () => t("Download image"),
    imgupdate: () => t("Update indexes"),
    ociregistrypull: () => t("Pull from a registry"),
    cephcreatemon: () => t("Create Ceph monitor"),
    cephcreatemgr: () => t("Create Ceph manager"),
    cephcreateosd: () => t("Create Ceph OSD"),
    cephcreatepool: () => t("Create Ceph pool"),
    cephsetpool: () => t("Edit Ceph pool"),
    cephdestroymon: () => t("Destroy Ceph monitor"),
    cephdestroymgr: () => t("Destroy Ceph manager"),
    cephdestroyosd: () => t("Destroy Ceph OSD"),
    cephdestroypool: () => t("Destroy Ceph pool"),
    cephrestart: () => t("Restart Ceph"),
    cephforget: () => t("Remove node from Ceph"),
    cephpurge: () => t("Remove Ceph"),
  };
  // The other tasks of containers (vz) are named like those of VMs (qm).
  return (names[type] ?? names[type.replace(/^vz/, "qm")])?.() ?? type;
}

/** The guest that a task concerns, if any. */
export function taskGuest(task: { type: string; id: string }): number | undefined {
  return /^(qm|vz|ha|resize|move_volume|push_file|pull_file|fail|setaside|verify)/.test(task.type) &&
    /^\d+$/.test(task.id)
    ? Number(task.id)
    : undefined;
}

/** A task's action and object, such as "Take snapshot: VM 100". */
export function taskTitle(task: { type: string; id: string }): string {
  const name = taskName(task.type, task.id);
  if (task.id === "networking") return name;
  if (!taskGuest(task) || /^(qm|vz)create$/.test(task.type)) return `${name} ${task.id}`.trim();
  if (task.type.startsWith("qm")) return `${name}: VM ${task.id}`;
  // Some types, such as resize and vzdump, do not indicate whether the guest is a VM or a container.
  return `${name}: ${/^vz(?!dump)/.test(task.type) ? `CT ${task.id}` : t("Guest {{vmid}}", { vmid: task.id })}`;
}
