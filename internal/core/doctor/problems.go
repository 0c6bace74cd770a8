package doctor

import (
	"fmt"
	"slices"
)

// Severity is how serious a problem is.
type Severity string

// The severities, the worst first.
const (
	Error   Severity = "error"   // something does not work, or will not when it is needed
	Warning Severity = "warning" // it works but will fail soon, or is slower or less safe than it should be
	Note    Severity = "note"    // worth knowing; nothing is wrong
)

// rank orders severities, the worst first.
func (s Severity) rank() int { return slices.Index([]Severity{Error, Warning, Note}, s) }

// Code is the machine-readable name of a problem. It is stable across releases, so some codes keep older words.
type Code string

// The problem codes; [Problems] describes them. In their names and texts, the agent is Sauh's per-node daemon, the
// guard is the node's self-fencing daemon, and the store is the cluster's etcd. A new generation of the cluster begins
// with each `sauh cluster recover` or `restore`.
const (
	AgentDown           Code = "agent-down"
	AgentStarting       Code = "agent-starting"
	NoCluster           Code = "no-cluster"
	NotChecked          Code = "not-looked-at"
	NodeOff             Code = "node-off"
	NodeNoLease         Code = "node-no-lease"
	VoterLeaving        Code = "voter-leaving"
	StoreSyncing        Code = "store-syncing"
	NodeLost            Code = "node-lost"
	GuestsOrphaned      Code = "guests-orphaned"
	OtherGeneration     Code = "other-generation"
	NodeUnresponsive    Code = "node-silent"
	NodeQuarantined     Code = "node-quarantined"
	NoQuorum            Code = "no-quorum"
	VotesTight          Code = "votes-tight"
	GuestTwice          Code = "guest-twice"
	GuestAddressTwice   Code = "guest-address-twice"
	ConfigUnreadable    Code = "config-unreadable"
	SettingIgnored      Code = "setting-ignored"
	BackupsIgnored      Code = "backups-ignored"
	BackupFails         Code = "backup-fails"
	SSHKeyInvalid       Code = "ssh-key-invalid"
	RuleIdle            Code = "rule-idle"
	HeartbeatsOff       Code = "beacons-off"
	HeartbeatsMissing   Code = "beacons-unheard"
	HeartbeatLinkDown   Code = "heartbeat-link-down"
	HeartbeatRejected   Code = "heartbeat-rejected"
	MigrationNetwork    Code = "migration-network"
	VersionsDiffer      Code = "versions-differ"
	ClockUnsynchronized Code = "clock-free"
	ClocksApart         Code = "clocks-apart"
	NameWrong           Code = "name-wrong"
	DNSUnresponsive     Code = "names-silent"
	AddressMissing      Code = "address-missing"
	AddressTwice        Code = "address-twice"
	LinkDown            Code = "link-down"
	OneNetwork          Code = "one-network"
	PathDown            Code = "path-down"
	PathMTU             Code = "path-mtu"
	PathSlow            Code = "path-slow"
	DiskFails           Code = "disk-fails"
	DiskSlow            Code = "disk-slow"
	DiskFull            Code = "disk-full"
	DiskFilling         Code = "disk-filling"
	StoreDamaged        Code = "store-damaged"
	StoreNoSpace        Code = "store-no-space"
	StoreFull           Code = "store-full"
	StorageLost         Code = "storage-lost"
	GuestsCutOff        Code = "guests-cut-off"
	FirewallFailed      Code = "firewall-failed"
	NetworkFailed       Code = "network-failed"
	QEMUMissing         Code = "qemu-missing"
	QEMUOld             Code = "qemu-old"
	QEMUDefect          Code = "qemu-defect"
	QEMUWorkaround      Code = "qemu-workaround"
	QEMUsDiffer         Code = "qemus-differ"
	KVMMissing          Code = "kvm-missing"
	KVMUndecided        Code = "kvm-undecided"
	VhostMissing        Code = "vhost-missing"
	VhostRegions        Code = "vhost-regions"
	KSMMissing          Code = "ksm-missing"
	LVMUnfiltered       Code = "lvm-unfiltered"
	ContainersFail      Code = "containers-fail"
	LXCMissing          Code = "lxc-missing"
	AppArmorMissing     Code = "apparmor-missing"
	GuardDown           Code = "guard-down"
	GuardWeak           Code = "guard-weak"
	GuardResets         Code = "guard-resets"
	WatchdogNone        Code = "watchdog-none"
	WatchdogSoft        Code = "watchdog-soft"
	BMCFails            Code = "bmc-fails"
	BMCUntested         Code = "bmc-untried"
	FencingNone         Code = "fencing-none"
	NoCapacity          Code = "no-room"
	HAGuestDown         Code = "ha-guest-down"
	HAUnprotected       Code = "ha-unprotected"
	VolumeLeft          Code = "volume-left-behind"
	ReplicationLate     Code = "copies-late"
	ReplicationObsolete Code = "copies-needless"
	ReplicaStale        Code = "replica-stale"
	ReplicaPaused       Code = "replica-paused"
	GuestIOHeld         Code = "guest-io-held"
	GuestReadOnly       Code = "guest-read-only"
	DiskSetAside        Code = "disk-set-aside"
	CertificateBad      Code = "certificate-bad"
	CertificateAging    Code = "certificate-aging"
	CustomCertBad       Code = "own-certificate-bad"
	CustomCertAging     Code = "own-certificate-aging"
	CephFails           Code = "ceph-fails"
	CephWarns           Code = "ceph-warns"
	CephFilling         Code = "ceph-filling"
	NotificationsFail   Code = "notifications-fail"
)

// known reports whether this release knows the code. A newer node may report others.
func (c Code) known() bool {
	return slices.ContainsFunc(Problems(), func(p Problem) bool { return p.Code == c })
}

// Issue is a problem that another component has found.
type Issue struct {
	Code Code   `json:"code"`
	Text string `json:"text"` // the observation, as a sentence
}

// Problem describes one kind of finding.
type Problem struct {
	Code     Code
	Severity Severity
	Summary  string // what is wrong, as a sentence
	Remedy   string // how to fix it
}

// Problems returns all problems, in the order in which findings of one severity are shown.
func Problems() []Problem {
	return []Problem{
		{
			GuestTwice, Error,
			"A guest is or was running on two nodes at the same time.",
			"See 'sauh ha status'. " +
				"When only one instance is running and you have checked its disks, run 'sauh ha acknowledge VMID'.",
		},
		{
			StoreDamaged, Error,
			"A node's copy of the configuration store is damaged.",
			"While its agent runs, the node keeps its guests and resynchronizes as soon as the other nodes have " +
				"quorum. If no majority of the nodes is intact, run 'sauh cluster recover', preferably on an intact " +
				"node. Check the disk.",
		},
		{
			StoreNoSpace, Error,
			"A node's disk has no space for the configuration store, so the node does not vote.",
			"Free up space on that file system. The node then continues by itself.",
		},
		{
			StoreFull, Error,
			"The configuration store has reached its size limit and refuses changes.",
			"Wait a minute while it discards old revisions. If the problem persists, raise store_quota_mib " +
				"(default 1024) in /etc/sauh/agent.json on each voter, and restart its agent.",
		},
		{
			NoQuorum, Error,
			"The cluster has no quorum: the configuration cannot be changed, and guests are not recovered.",
			"Bring more nodes online: power them on, or repair the network between them. " +
				"If they are lost for good, run 'sauh cluster recover' on a surviving node.",
		},
		{
			OtherGeneration, Error,
			"A node runs as a member of the cluster from before or after a recovery, and may start the same guests.",
			"Keep the side that was recovered last, and run 'sauh cluster join KEY' on each node of the other side. " +
				"Power off those that cannot join.",
		},
		{
			NodeLost, Error,
			"A node has not joined again since the cluster was recovered or restored.",
			"Run 'sauh cluster key' here and 'sauh cluster join KEY' on that node. " +
				"If it will not return, remove it with 'sauh cluster remove NODE --force'.",
		},
		{
			GuestsOrphaned, Warning,
			"Guests of a removed node belong to no node and cannot start.",
			"See 'sauh vm orphan list', then run 'sauh vm orphan restore VMID --to NODE' or 'sauh vm orphan " +
				"discard VMID'.",
		},
		{
			AgentDown, Error,
			"The agent is not running on this node.",
			"Start it with 'systemctl start sauh-agent', or with 'sauh init' on a new node; " +
				"'journalctl -u sauh-agent' shows why it stopped. Until then, other nodes and guests are not checked.",
		},
		{
			NodeOff, Error,
			"A node is offline or unreachable.",
			"Power it on, or repair its network. If it will not return, remove it with 'sauh cluster remove NODE " +
				"--force'.",
		},
		{
			NodeNoLease, Error,
			"A node is running, but counts as offline because its lease renewals do not arrive.",
			"A node needs quorum and a running guard to renew its lease, so fix those findings first. " +
				"Otherwise, run 'sauh doctor' on that node and check the firewalls between the nodes.",
		},
		{
			NodeUnresponsive, Error,
			"A node is online, but its agent does not respond.",
			"On that node, check 'journalctl -u sauh-agent' and run 'sauh doctor'.",
		},
		{
			HAGuestDown, Error,
			"HA guests are requested to run, but are down.",
			"Fix the reported cause; 'sauh ha explain VMID' has the details. To clear the error state, run " +
				"'sauh ha set VMID --state disabled', and then the same with '--state started'.",
		},
		{
			AddressMissing, Error,
			"A node does not have the address that is registered in the cluster.",
			"Assign the address to an interface, or switch to another one with 'sauh node address NODE --mgmt " +
				"ADDRESS' or '--cluster ADDRESS'. If the node is not in a cluster, correct /etc/sauh/agent.json.",
		},
		{
			AddressTwice, Error,
			"Another machine uses the same address as a node.",
			"Find the machine by its MAC address and assign it a different IP address. " +
				"Until then, connections may reach either machine.",
		},
		{
			LinkDown, Error,
			"A network interface of a node has no link.",
			"Check the cable, the switch port and 'ip link'. In the meantime, the other network carries all traffic.",
		},
		{
			PathDown, Error,
			"Nodes cannot reach each other on one of the networks.",
			"Check the cables, switch and VLAN, and that the firewall allows ICMP echo. " +
				"In the meantime, the other network carries all traffic.",
		},
		{
			PathMTU, Error,
			"Large packets are dropped between nodes.",
			"Set the same MTU on all nodes in that network, and at least that MTU on the switch. " +
				"Otherwise migrations and the configuration store hang.",
		},
		{
			DiskFails, Error,
			"A disk is failing or unresponsive.",
			"Check 'dmesg' for disk errors. The agent exits if the configuration store cannot write to the disk.",
		},
		{
			DiskFull, Error,
			"A disk is full or nearly full.",
			"Free up space or enlarge the disk. " +
				"Guests wait while their storage is full, " +
				"and a node stops voting when its configuration store cannot write.",
		},
		{
			StorageLost, Error,
			"A storage is unavailable on a node.",
			"Check the storage server and the network path to it; " +
				"'sauh storage list' on the node shows when it is available again.",
		},
		{
			CephFails, Error,
			"Ceph does not respond, or reports that data is at risk or unavailable.",
			"See 'sauh ceph status'. Bring the missing nodes and disks back online.",
		},
		{
			NetworkFailed, Error,
			"A guest network does not work on a node.",
			"Fix the reported cause. The node tries again every five seconds; 'sauh net list' shows the result.",
		},
		{
			FirewallFailed, Error,
			"A node cannot apply its firewall rules; its previous rules, if any, stay in force.",
			"Fix the reported cause. The node tries again every ten seconds.",
		},
		{
			GuestIOHeld, Error, "A guest's disk I/O is on hold because its storage is full or has failed.",
			"Free some space, or repair the storage. The guest then continues by itself.",
		},
		{
			GuestReadOnly, Error, "A container's file system has become read-only after an error.",
			"Restart it with 'sauh ct reboot VMID'; HA does that by itself. If the error returns, " +
				"shut it down and run 'pct fsck VMID --device KEY', where KEY is rootfs or the mount point.",
		},
		{
			ReplicaPaused, Error,
			"Strict mode has paused a guest because its synchronous replica is unavailable.",
			"Fix the reported cause; the guest resumes when the replica is in sync. " +
				"To resume it now with one copy, run 'sauh replication set JOB --strict=false'.",
		},
		{
			GuestsCutOff, Error,
			"The guest network of a node has no uplink.",
			"Check the cable of the bridge's NIC and the switch port. HA-managed guests are migrated to other nodes.",
		},
		{
			QEMUOld, Error,
			"A node starts no guests, because its QEMU version is not supported.",
			"Upgrade the node to Debian 13 with its own QEMU, 10.0.11 or later, and reboot it.",
		},
		{
			QEMUMissing, Error,
			"A node cannot start guests.",
			"Install qemu-system-x86 and restart the agent; the agent log shows what else is missing.",
		},
		{
			GuardDown, Error,
			"The fencing guard does not respond: HA-managed guests cannot run on the node.",
			"Start it with 'systemctl start sauh-guard'.",
		},
		{
			CertificateBad, Error,
			"A node's certificate is invalid: other nodes reject its connections.",
			"Check the node's clock first. " +
				"If it is correct, run 'sauh node certificate renew' on the node.",
		},
		{
			CustomCertBad, Error,
			"The custom certificate for a node's domain name is invalid: browsers show a warning.",
			"Order a new certificate with 'sauh node certificate order NODE --force', or install one with " +
				"'sauh node certificate set'. " +
				"It is not used between cluster nodes.",
		},
		{
			NotificationsFail, Error,
			"Notifications cannot be delivered.",
			"See 'sauh notification status'. " +
				"Fix the target or its settings, then run 'sauh notification target test NAME'.",
		},
		{
			NotChecked, Warning,
			"A check could not be completed, so its result is unknown.",
			"Run 'sauh doctor' again. If the problem persists, check the item manually.",
		},
		{
			AgentStarting, Warning,
			"The agent on this node is starting or stopping: other nodes and guests were not checked.",
			"Run 'sauh doctor' again shortly. " +
				"If the problem persists, 'journalctl -u sauh-agent' shows what the agent is waiting for.",
		},
		{
			NodeQuarantined, Warning,
			"A node is online but quarantined: it gets only guests that no other node can take.",
			"Check its network, load and power to find out why it was unresponsive. " +
				"The quarantine ends automatically once the node is stable.",
		},
		{
			VoterLeaving, Warning,
			"A node is leaving the cluster but still has a vote, which the quorum may depend on.",
			"Keep it running. It leaves by itself once the other voters are online or have been removed.",
		},
		{
			StoreSyncing, Warning,
			"A node has no vote while it copies the configuration store, after a join or a repair.",
			"Wait: the node then votes by itself. If this persists, check 'journalctl -u sauh-agent' on it.",
		},
		{
			VotesTight, Warning,
			"The cluster loses quorum if one more node fails.",
			"Bring offline nodes back online. A two-node cluster needs a third node, " +
				"or a witness on a small machine: see 'sauh witness join --help'.",
		},
		{
			HAUnprotected, Warning,
			"HA guests are unprotected: if their node fails, they stay down.",
			"Fix the reported cause, then run 'sauh ha check'.",
		},
		{
			NoCapacity, Warning,
			"The cluster cannot tolerate the required number of node failures: some guests could not be recovered.",
			"Add memory or nodes, or relax a rule; 'sauh ha what-if NODE' shows where each guest would be recovered.",
		},
		{
			ConfigUnreadable, Warning,
			"A configuration file contains an error: changes made to it since it was last valid have no effect.",
			"Fix the reported line; 'sauh ha status' shows the error until it is fixed.",
		},
		{
			BackupsIgnored, Warning,
			"A backup job is configured, but cannot run.",
			"Correct the job with 'sauh backup job set', or the reported line in /etc/sauh/cluster. " +
				"Replace the lines of vzdump.cron by 'sauh backup job create', then delete that file.",
		},
		{
			GuestAddressTwice, Warning,
			"Several running guests have the same IP or MAC address on one network, " +
				"such as a guest and its restored copy.",
			"Stop all but one of them, or change the address in their network or cloud-init settings.",
		},
		{
			BackupFails, Warning,
			"The last run of a backup job, or of a repository's maintenance, failed.",
			"Read the log of its vzdump or backupgc task in 'sauh task list', and remove the cause. " +
				"Repeat a job with 'sauh backup job run ID'; maintenance is repeated every hour.",
		},
		{
			SSHKeyInvalid, Warning,
			"A guest's SSH keys include an invalid or private key.",
			"Replace them with 'sauh vm set VMID --sshkeys FILE', and delete the snapshots that are named. " +
				"Treat a private key as exposed, and replace it wherever it grants access.",
		},
		{
			SettingIgnored, Warning,
			"A setting has no effect.",
			"Correct or remove it: in the file in /etc/sauh/cluster, with 'sauh vm set VMID --delete OPTION' " +
				"for a guest, or in /etc/sauh/agent.json or /etc/vzdump.conf.",
		},
		{
			RuleIdle, Warning,
			"A placement rule has no effect.",
			"Fix it with 'sauh ha rules set', or delete it with 'sauh ha rules remove'.",
		},
		{
			HeartbeatsOff, Warning,
			"A node is not sending or receiving heartbeats: it cannot detect a guest running on two nodes.",
			"Fix the reported cause; the agent retries automatically.",
		},
		{
			HeartbeatsMissing, Warning,
			"A node receives no heartbeats from another node: " +
				"if that node fails, there is no proof of the failure, and recovery waits for its lease to expire.",
			"Allow the port in the firewalls and switches of both networks.",
		},
		{
			HeartbeatLinkDown, Warning,
			"A node cannot listen for heartbeats or send them on one network.",
			"Fix the reported cause, such as a missing address or route; the agent retries automatically.",
		},
		{
			HeartbeatRejected, Warning,
			"A node keeps receiving invalid heartbeats, which it ignores.",
			"If the sender is a former member, stop its agent. If it is a member, check that it has quorum. " +
				"Otherwise, block UDP port 8007 for it.",
		},
		{
			MigrationNetwork, Warning,
			"A node has no address in the migration network, so live migrations to it fail.",
			"Give the node an address in that network, " +
				"or choose another one with 'sauh config set migration=network=CIDR', repeating the option's other " +
				"values.",
		},
		{
			ClocksApart, Warning,
			"The node clocks differ.",
			"Give chrony the same servers on every node with 'sauh init --ntp SERVER', then check 'chronyc tracking'.",
		},
		{
			ClockUnsynchronized, Warning,
			"A node's clock is not synchronized.",
			"Give chrony a reachable server with 'sauh init --ntp SERVER', then check 'chronyc sources'.",
		},
		{
			NameWrong, Warning,
			"A node's name resolves to an address that the node does not have.",
			"Correct /etc/hosts or the DNS server. " +
				"Sauh itself uses only addresses, but users, SSH and Ceph rely on names.",
		},
		{
			DNSUnresponsive, Warning,
			"The DNS servers do not respond.",
			"Check /etc/resolv.conf. Downloads to a storage require name resolution.",
		},
		{
			OneNetwork, Warning,
			"Both addresses of a node are on the same network: a single failure makes both unreachable.",
			"Use separate management and cluster networks, each with dedicated NICs and switches.",
		},
		{
			PathSlow, Warning,
			"Network latency between nodes is high.",
			"Look for a congested or long-distance link. Every configuration change takes several round trips.",
		},
		{
			DiskSlow, Warning,
			"A disk has high write latency.",
			"Use a disk with a power-loss-protected write cache, " +
				"and keep I/O-heavy guests off the disk that holds /var/lib/sauh.",
		},
		{
			DiskFilling, Warning,
			"A disk is running out of space.",
			"Free up space or enlarge the disk before it is full.",
		},
		{
			KVMMissing, Warning,
			"KVM is unavailable: guests are emulated, which is many times slower.",
			"Enable virtualization in the firmware, make sure that the kvm_intel or kvm_amd module is loaded, " +
				"and restart sauh-agent.",
		},
		{
			KVMUndecided, Warning,
			"The KVM check has not finished, so guests cannot start on the node yet.",
			"Wait: the agent retries until it has a result. If this persists, look for what overloads the node.",
		},
		{
			VhostMissing, Warning,
			"/dev/vhost-net cannot be opened, so virtio NICs are slower.",
			"Run `modprobe vhost_net`. Guests use it from their next start.",
		},
		{
			VhostRegions, Warning,
			"vhost-net has too few memory regions, so guests with memory hotplug run without it and have slower NICs.",
			"Put `options vhost max_mem_regions=509` into a file in /etc/modprobe.d, and reboot the node.",
		},
		{
			QEMUDefect, Warning,
			"Running guests still use a QEMU version that can damage a disk or hang them.",
			"Restart them with `sauh vm reboot` or `sauh ct reboot`, or migrate them. " +
				"A reboot inside a VM keeps its QEMU.",
		},
		{
			QEMUWorkaround, Note,
			"Disk settings are overridden to avoid a QEMU defect.",
			"No action is needed. To end this note, remove iothread=1 from the disks and restart the guests.",
		},
		{
			GuardWeak, Warning,
			"The fencing guard is degraded.",
			"Fix the reported cause, then restart the guard while no HA-managed guest is running on the node.",
		},
		{
			GuardResets, Warning,
			"The guard cannot block guests' connections, so a node with HA-managed guests on Ceph or NFS is reset " +
				"when it loses quorum.",
			"Run `sauh node reboot NODE` to start the installed guard. The kernel must have CONFIG_CGROUP_BPF.",
		},
		{
			WatchdogNone, Warning,
			"No watchdog is in use: if the guard hangs, guests are not protected.",
			"Run `sauh init --watchdog auto`, and reboot the node.",
		},
		{
			ContainersFail, Error,
			"The cluster has containers, but this node cannot start any.",
			"Run 'sauh init' on the node. It installs LXC and the other requirements.",
		},
		{
			LXCMissing, Note,
			"The node cannot run containers.",
			"If you want to use containers, run 'sauh init' on the node. It installs LXC and the other requirements.",
		},
		{
			AppArmorMissing, Warning,
			"The node's containers are not confined by AppArmor.",
			"Install the package apparmor, boot a kernel with AppArmor enabled, such as Debian's, " +
				"and restart the containers.",
		},
		{
			LVMUnfiltered, Warning,
			"LVM on the node can activate the volume groups inside guests' zvols, which then cannot be deleted " +
				"or moved.",
			"Run `sauh init`. It sets a `global_filter` for LVM, or shows what to add to yours.",
		},
		{
			BMCFails, Warning,
			"A node cannot be fenced through its BMC or storage: " +
				"its guests are recovered only after its lease expires.",
			"Repair the fence device, then run 'sauh ha fence test NODE'.",
		},
		{
			CephFilling, Warning,
			"Ceph is running out of space. " +
				"When an OSD is full, all writes block without an error until space is freed, and guests hang.",
			"Delete volumes or add disks with 'sauh ceph osd create' before that happens; " +
				"'ceph osd df' shows the usage of each OSD.",
		},
		{
			CephWarns, Warning,
			"Ceph is operational but reports a warning.",
			"See 'sauh ceph status'. Warnings raised during recovery or rebalancing clear automatically.",
		},
		{
			ReplicaStale, Warning,
			"A synchronous replica is not in sync: " +
				"the guest has only one current copy of its disks and cannot fail over.",
			"Fix any reported cause, and start the guest if it is stopped. " +
				"The job then resyncs by itself; 'sauh replication run JOB' waits for that.",
		},
		{
			ReplicationLate, Warning,
			"A guest's replicas are out of date: if its node fails, all writes since the last sync are lost.",
			"Fix the reported cause, then run 'sauh replication run JOB'.",
		},
		{
			VersionsDiffer, Warning,
			"The nodes run different versions of Sauh.",
			"Upgrade all nodes to the latest version.",
		},
		{
			QEMUsDiffer, Warning,
			"The nodes run different versions of QEMU.",
			"Upgrade all nodes to the latest version. " +
				"A guest started on a newer QEMU may fail to migrate to an older one.",
		},
		{
			CertificateAging, Warning,
			"A node's certificate expires soon.",
			"Its automatic renewal has failed. Run 'sauh node certificate renew NODE', which reports why.",
		},
		{
			CustomCertAging, Warning,
			"The custom certificate for a node's domain name expires in a few days.",
			"Obtain a new certificate and install it with 'sauh node certificate set'.",
		},
		{
			NoCluster, Note,
			"This node is not part of a cluster.",
			"Create one with 'sauh cluster create NAME', or join one with 'sauh cluster join KEY'.",
		},
		{
			ReplicationObsolete, Note,
			"A replication job has nothing left to replicate: " +
				"the guest's disks are on shared storage or excluded from replication.",
			"Remove it with 'sauh replication remove JOB'.",
		},
		{
			VolumeLeft, Note,
			"A guest was recovered without some of its volumes.",
			"Attach them with the reported command or in the web UI, once their node or image is back. " +
				"Add --discard to end the report instead.",
		},
		{
			DiskSetAside, Note,
			"A disk that was set aside after a failover still uses space. It has the writes that were not replicated.",
			"Recover any data that you need, then delete it with 'sauh storage free VOLUME --node NODE'.",
		},
		{
			KSMMissing, Note,
			"The kernel does not support KSM, so identical guest memory pages are not shared.",
			"No action is needed if there is enough memory. Otherwise, use a kernel with CONFIG_KSM.",
		},
		{
			WatchdogSoft, Note,
			"The watchdog is a software watchdog: it covers a hung guard, but not a hung kernel.",
			"If the machine has a hardware watchdog, load its driver.",
		},
		{BMCUntested, Note, "A fence device has never been tested.", "Test it with 'sauh ha fence test NODE'."},
		{
			FencingNone, Note,
			"A node has no fence device to confirm that it is off: " +
				"if it fails, its guests are recovered only after its lease expires.",
			"If the node has a BMC, configure it with 'sauh ha fence set'.",
		},
	}
}

// Finding is an occurrence of a problem.
type Finding struct {
	Code     Code     `json:"code"`
	Severity Severity `json:"severity"`
	// Nodes are the affected nodes. It is empty for a cluster-wide problem.
	Nodes   []string `json:"nodes,omitempty"`
	Summary string   `json:"says"`
	// Reason is the observation, or "" if Summary suffices.
	Reason string `json:"reason,omitempty"`
	Remedy string `json:"do"`
}

// findings collects the findings of one evaluation.
type findings []Finding

// add records a problem of one node, or of the cluster if node is "". Nodes with the same problem and reason share a
// finding.
func (f *findings) add(node string, c Code, format string, args ...any) {
	reason := fmt.Sprintf(format, args...)
	i := slices.IndexFunc(*f, func(x Finding) bool { return x.Code == c && x.Reason == reason })
	if i < 0 {
		all := Problems()
		p := all[slices.IndexFunc(all, func(p Problem) bool { return p.Code == c })]
		*f = append(*f, Finding{Code: c, Severity: p.Severity, Summary: p.Summary, Reason: reason, Remedy: p.Remedy})
		i = len(*f) - 1
	}
	if x := &(*f)[i]; node != "" && !slices.Contains(x.Nodes, node) {
		x.Nodes = append(x.Nodes, node)
	}
}

// setRemedy replaces the remedy of a problem's findings, for a state in which the usual one does not apply.
func (f findings) setRemedy(c Code, remedy string) {
	for i := range f {
		if f[i].Code == c {
			f[i].Remedy = remedy
		}
	}
}

// sorted returns the findings by severity, and then in the order of the table.
func (f findings) sorted() []Finding {
	order := map[Code]int{}
	for i, p := range Problems() {
		order[p.Code] = i
	}
	slices.SortStableFunc(f, func(a, b Finding) int {
		if d := a.Severity.rank() - b.Severity.rank(); d != 0 {
			return d
		}
		return order[a.Code] - order[b.Code]
	})
	return f
}

// Worst is the severity of the worst finding, Note if there is none.
func Worst(all []Finding) Severity {
	worst := Note
	for _, f := range all {
		if f.Severity.rank() < worst.rank() {
			worst = f.Severity
		}
	}
	return worst
}
