package demo

import (
	"fmt"

	"sauh.dev/sauh/internal/lab/report"
)

// definitions says exactly what was measured, for the reader of the report.
func definitions() []report.Definition {
	return []report.Definition{
		{Term: "Lab", Text: "Three nodes on one machine. Each has its own pid, mount, network, uts, ipc and cgroup namespaces " +
			"and two NICs on two switches, and runs the production binary with default settings. Probes run in " +
			"the lab's network namespace, outside the nodes."},
		{Term: "Verdict", Text: "The run passes if quorum was 100 %, every migration's downtime was under 1 s, both recoveries took " +
			"under 2 minutes, no acknowledged write was lost, no stream was interrupted, and every step " +
			"completed. A target that was not measured is not met. Reference values and the comparison with bare QMP are informational."},
		{Term: "Clock", Text: "All timestamps come from the host's CLOCK_BOOTTIME, so times from different nodes and probes are directly comparable."},
		{Term: "Gap", Text: "The longest interval between two consecutive echo replies at the client that overlaps the period " +
			"from the start of a migration to " + settle.String() + " after its end. A UDP datagram is sent every 10 ms, whether or not the previous one was answered. " +
			"Nothing is subtracted, so a guest that replies immediately still shows a gap of 10 ms. The longest " +
			"gap of a migration is its downtime. Guest 101, which migrates only before a power cut, is probed every 50 ms."},
		{Term: "Migration", Text: "With Sauh: from the request to the source node's agent until the task has finished (polled every " +
			"200 ms), including the start of QEMU on the target. With bare QMP (“by hand”): the equivalent " +
			"manual steps, which are to start QEMU on the target, migrate-incoming, migrate, wait for completion " +
			"and quit the source. Both use the same QEMU arguments, memory size, bandwidth limit, downtime " +
			"limit, network and guest workload."},
		{Term: "Pairs", Text: "Each Sauh migration is paired with a bare QMP migration immediately before or after it, in " +
			"alternating order. The medians of both series are compared."},
		{Term: "Downtime reported by QEMU", Text: "The downtime that the source QEMU process reports: from pausing the guest until all state is sent " +
			"and the migration is complete on the source. The target can resume earlier or later. Informational."},
		{Term: "Workload", Text: fmt.Sprintf("During the migrations, both guests stream %d KiB/s over a single connection that is never reopened, "+
			"serve consecutive %d MiB downloads whose SHA-256 hashes are verified, reply to the echo probe, and write to a ledger.", streamRate>>10, downloadMiB)},
		{Term: "Power cut", Text: "Both NICs of the node are disconnected at the switches, then all its processes, including frozen " +
			"ones, are killed at once. The time of the power cut is taken just before the first of these steps."},
		{Term: "QEMU started elsewhere", Text: "The start time of the QEMU process that recovered the guest, as recorded by the kernel (10 ms resolution)."},
		{Term: "Guest answers", Text: "The arrival of the first reply to an echo request sent after that start."},
		{Term: "Recovery", Text: "From the power cut until the guest answers. Sauh's part lasts until QEMU is started on another node " +
			"and covers detection, fencing and placement. The rest is the guest's boot time, which depends on the emulator."},
		{Term: "Fenced by", Text: "The reason that the HA manager logged when it fenced the node. BMC: the node's BMC " +
			"confirmed over Redfish that the power is off. Lease: the node missed its heartbeats until its lease expired."},
		{Term: "Fenced", Text: "The time at which a surviving node first listed the failed node as fenced (polled every 100 ms). Informational."},
		{Term: "Manager and leader", Text: fmt.Sprintf("The node that loses power is the HA manager and the store leader, and runs the guest. Its reference "+
			"values are %s higher than those of a plain worker. If no node has both roles, the leader's agent is "+
			"restarted gracefully until one does; each restart counts as a fault and is shown as one.", leaderExtra)},
		{Term: "Fault", Text: "From just before the power cut until all nodes, including the one that lost power, report that the " +
			"store is quorate, that there is a leader and a manager, and that all three nodes are online and not " +
			"fenced. Restarting an agent starts a fault period in the same way."},
		{Term: "Quorate", Text: fmt.Sprintf("Every powered-on node is polled for the cluster status once per second. A “not quorate” "+
			"response, an error, or no response within %s counts as a failed poll. Polls that overlap a fault are shown but not counted.", pollTimeout)},
		{Term: "Ledger", Text: "A client sends numbered records. The guest writes each with O_DIRECT and O_DSYNC, then acknowledges " +
			"it. After each migration and each failover, the client is stopped, the whole ledger is read back " +
			"from the guest, and every acknowledged record is compared by number, content, checksum and writer. " +
			"Missing means that the slot is empty. Wrong means different content, a record in two slots, or a " +
			"break in the checksum chain. An unacknowledged record may or may not be present. The lab cannot " +
			"lose data in the host's page cache, so this check shows that there was no second writer and no " +
			"stale block, not that a disk retains flushed data."},
		{Term: "CPU and memory", Text: "utime + stime and resident memory from /proc/PID/stat, sampled every second for all processes in a " +
			"node's cgroup (cgroup.procs). Usage between a process's last sample and its exit is not counted. " +
			"Shared memory, such as program text, is counted once per process."},
	}
}
