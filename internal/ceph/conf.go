package ceph

// tuning is a Ceph option that Sauh sets, with the reason. why is "" if the reason is obvious.
type tuning struct{ name, value, why string }

// beaconInterval is the interval of the OSDs' beacons, which are Ceph's liveness messages to the monitors. It shortens
// an outage in which all OSDs are marked down but keep running. The monitors send new maps only to OSDs that are up,
// but the leading monitor also replies with one to a beacon that it receives directly.
func beaconInterval() tuning {
	return tuning{
		"osd_beacon_report_interval", "5", "seconds until a running OSD notices that it is marked down (default: 300)",
	}
}

// timings shorten the time that a guest's write waits for a failed node.
func timings() []tuning {
	return []tuning{
		{"osd_heartbeat_interval", "1", "OSD heartbeat interval in seconds (default: 6)"},
		{
			"osd_heartbeat_grace", "5",
			"seconds until an unresponsive OSD is reported down (default: 20); increase this on heavily loaded nodes",
		},
		{"mon_osd_adjust_heartbeat_grace", "false", "do not extend the grace period of OSDs that were slow before"},
		{"mon_osd_min_down_reporters", "2", "a three-node cluster has only two other nodes that can report a failure"},
		{"osd_mon_report_interval", "1", "seconds until OSDs report changes to the monitors (default: 5)"},
		beaconInterval(),
		{"mon_lease", "2", "seconds for which a monitor serves requests without its leader (default: 5)"},
		{"mon_election_timeout", "2", "seconds for which an election waits for unresponsive monitors (default: 5)"},
		{"mon_tick_interval", "1", "monitor tick interval in seconds (default: 5)"},
		{
			"paxos_propose_interval", "0.1",
			"delay in seconds before a snapshot or blocklist entry is committed (default: 1)",
		},
		// If the ping interval is not below the ping timeout, every client drops its monitor session at each ping.
		{"mon_client_ping_interval", "0.5", "seconds between a client's checks of its monitor (default: 10)"},
		{"mon_client_ping_timeout", "2", "seconds until clients give up on an unresponsive monitor (default: 30)"},
		{"mon_client_hunt_interval", "1", "seconds until clients try the next monitor (default: 3)"},
		{"objecter_tick_interval", "0.25", "seconds between a client's checks for pending requests (default: 5)"},
		{"objecter_timeout", "0.25", "seconds until clients with a pending write request a new OSD map (default: 10)"},
		{
			"osd_client_watch_timeout", "10",
			"seconds for which an image counts as open after its QEMU process was killed (default: 30)",
		},
	}
}

// deferredWrites keep the number of outstanding deferred writes near zero, because Ceph can replay one over newer data.
// See DESIGN.md.
func deferredWrites() []tuning {
	return []tuning{
		{
			"bluestore_prefer_deferred_size_hdd", "0",
			"defer only writes to part of a block: Ceph can replay a deferred write over newer data (default: 65536)",
		},
		{
			"bluestore_deferred_batch_ops", "1", "apply deferred writes at once, so that a restart has few to replay " +
				"(default: 64 on hard disks, otherwise 16)",
		},
	}
}

// unusedModules are the manager modules that Sauh does not need. They take half of the manager's memory.
const unusedModules = "alerts cephadm cli_api dashboard diskprediction_local influx insights iostat k8sevents " +
	"localpool mds_autoscaler mirroring nfs osd_perf_query osd_support prometheus restful rook selftest " +
	"snap_schedule stats telegraf test_orchestrator zabbix"

// smallOSD limits an OSD to about 300 MiB.
func smallOSD() []tuning {
	return []tuning{
		{"bluestore_cache_autotune", "false", "autotuning uses at least 896 MiB"},
		{"bluestore_cache_size", "67108864", "in bytes; keeps an OSD at about 300 MiB"},
	}
}
