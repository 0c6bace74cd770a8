package main

import (
	"path"
	"slices"
)

// labArea is a group of lab tests that `make test-full AREA=...` selects. A lab test runs a real cluster, the lab, in
// namespaces on this host.
type labArea struct {
	name string
	// tag is the build tag that its files have besides "lab"; "" for none.
	tag string
	// files are patterns that match DIR/NAME for its files, where DIR is the last element of the directory and NAME
	// lacks _test.go.
	files []string
	// labs is how many of its tests run at once.
	labs int
}

// How many labs two slow cores can carry without starving the nodes' lease renewals.
const (
	busyLabs = 2 // with a workload, Ceph, a browser or many boots
	idleLabs = 3 // mostly waiting for timers
)

// labAreas are the lab areas that `make test-full` runs by default. Quick areas come first. Together with
// onDemandAreas, they put each lab test into exactly one area; a test checks that.
func labAreas() []labArea {
	return []labArea{
		{
			"cluster", "",
			lab("access", "address", "cluster", "down", "files", "input", "join", "networks", "quorum", "readdress",
				"repairstore"), idleLabs,
		},
		{
			"guests", "",
			lab("console", "disks", "firewall", "guestnet", "hotplug", "import", "lifecycle", "nodefirewall"), busyLabs,
		},
		{"migration", "", lab("drain", "migrate*", "movedisk"), busyLabs},
		{"integrity", "", lab("integrity*"), busyLabs},
		{"ha", "", lab("ha", "health", "hung", "leave", "monitoring", "notify", "outage", "verdict"), idleLabs},
		{"fencing", "", lab("bmc", "fence", "ipmi"), busyLabs},
		{"replication", "", lab("failover", "replicate*", "zfs"), busyLabs},
		{"synchronous", "", lab("sync*"), busyLabs},
		{"storage", "", lab("latewrites", "nfs", "storage*"), busyLabs},
		{"ceph", "", lab("ceph*"), busyLabs},
		{"containers", "", lab("ct*"), idleLabs},
		{"backup", "", lab("backup*"), idleLabs},
		{"recover", "", lab("recover", "replace"), busyLabs},
		{"soak", "", lab("soak*"), busyLabs},
		{"upgrade", "", lab("update", "upgrade*"), busyLabs},
		{"size", "", lab("size", "witness"), busyLabs},
		{"up", "", lab("up"), busyLabs},
		{"study", "", lab("study"), busyLabs},
		{"web", "", lab("web"), busyLabs},
		{"kernel", "", []string{"vm/*"}, busyLabs},
		{"clients", "clients", []string{"*/*"}, busyLabs},
	}
}

// onDemandAreas run only if AREA names them: exhaustive sweeps, and tests that build or emulate whole systems.
func onDemandAreas() []labArea {
	return []labArea{
		{"migrate-break", "breaks", lab("migrate_all"), busyLabs},
		{"storage-break", "breaks", append(lab("backends", "cephlead", "hung_all", "partition_all"), "vm/guests"), 1},
		{"os", "os", []string{"*/*"}, 1},
		{"openzfs", "openzfs", []string{"*/*"}, 1},
		{"stock", "", []string{"stock/*"}, 1},
		{"machines", "machines", []string{"*/*"}, 1},
	}
}

func lab(names ...string) []string {
	for i, name := range names {
		names[i] = "lab/" + name
	}
	return names
}

// coreTests returns the lab tests that `make test` runs.
func coreTests() []string {
	return []string{
		"TestThreeNodesFormACluster",
		"TestWithoutAQuorumReadsWorkAndWritesAreRefused",
		"TestLiveMigration",
		"TestLiveCopiesOfALargeDiskLoseNoWrites",
		"TestHungNodeIsFencedByItsBMC",
		"TestGuestOnCephSurvivesNodeFailure",
		"TestReplicaFailoverLosesNoMoreThanReported",
		"TestBackupsOfAContainerAndAVMRestoreOnAnotherNode",
		coreWebTest,
	}
}

const coreWebTest = "TestTheWebUICreatesAndMigratesAGuest"

// isCritical reports whether a data race in the file's package could give a disk two writers or lose its data: leases,
// fencing, the store (the cluster's etcd), starting guests, migration, replication and backup capture. CI runs the race
// detector on these.
func isCritical(f testFile) bool {
	return f.in("ha", "cluster", "vm/qmp", "vm/block", "storage/nbd", "agent/protocol", "agent/node/storecache",
		"agent/node/liveness", "agent/node/task", "agent/cluster/voting", "agent/guests/guest",
		"agent/guests/lifecycle",
		"agent/ha/fencing", "agent/ha/hacontrol", "agent/ha/failover", "agent/transfer/migration",
		"agent/transfer/replication", "agent/transfer/syncrep")
}

func (a labArea) has(f testFile) bool {
	tags := []string{"lab"}
	if a.tag != "" {
		tags = append(tags, a.tag)
	}
	return slices.Equal(f.tags, tags) && slices.ContainsFunc(a.files, func(pattern string) bool {
		ok, _ := path.Match(pattern, path.Base(f.dir)+"/"+f.name) // the patterns are constants
		return ok
	})
}

func isLabTest(f testFile) bool { return f.tagged("lab") && !f.tagged("measure") }

func isUnitTest(f testFile) bool { return len(f.tags) == 0 }

// isPure reports whether the file tests code without I/O or goroutines, which needs neither root nor the race detector.
func isPure(f testFile) bool {
	return isUnitTest(f) && (f.in("core", "sim", "testutil") || f.dir == "./scripts/runtests")
}

func isImpure(f testFile) bool { return isUnitTest(f) && !isPure(f) }

// simulatorRaceTest exercises the simulator's workers, the only goroutines in the pure packages.
const simulatorRaceTest = "TestWorkersDoNotChangeTheResult"
