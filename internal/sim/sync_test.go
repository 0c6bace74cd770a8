package sim

import (
	"bytes"
	"strings"
	"testing"
)

func TestSynchronousReplicationKeepsItsInvariantsUnderEveryFault(t *testing.T) {
	injected := map[Kind]int{}
	for seed := range uint64(300) {
		if v := runSync(seed, mutNone, nil, injected); v != nil {
			t.Fatalf("%s\n  sauh sim --seed %d --trace", v, seed)
		}
	}
	for _, k := range []Kind{
		"power-loss", "agent-restart", "isolation", "link-cut", "disk-error", "qemu-crash", "stop", "rollback",
		"replica-recreated", "disks-freed", "failover", "failover-with-loss", "migration",
		"rejoin", "start-in-sync", "fallback",
	} {
		if injected[SyncPrefix+k] == 0 {
			t.Errorf("%s never took effect", k)
		}
	}
}

func TestEachRuleOfSynchronousReplicationIsNeeded(t *testing.T) {
	planted := 0
	for _, m := range Mutations() {
		if !strings.HasPrefix(m.Name, SyncPrefix) {
			continue
		}
		planted++
		if v := Run(Options{Seed: m.Seed, Mutation: m.Name}).Violation; v == nil || v.Rule != m.Rule {
			t.Errorf("%s: seed %d gives %v, want %s; %s", m.Name, m.Seed, v, m.Rule, seedsCommand)
		}
		if v := runSync(m.Seed, mutNone, nil, map[Kind]int{}); v != nil {
			t.Errorf("seed %d fails without %s too: %s", m.Seed, m.Name, v)
		}
	}
	if want := int(mutLast - mutSyncReleaseEarly); planted != want {
		t.Errorf("%d mutations are listed, want %d", planted, want)
	}
}

func TestRunSimulatesSyncReplicationUnlessFaultsAreExplicit(t *testing.T) {
	var whole, alone, given bytes.Buffer
	Run(Options{Seed: 1, Trace: &whole})
	runSync(1, mutNone, &alone, map[Kind]int{})
	Run(Options{Seed: 1, Trace: &given, Given: true})
	if alone.Len() == 0 || !bytes.HasSuffix(whole.Bytes(), alone.Bytes()) {
		t.Error("the trace does not end with that of synchronous replication")
	}
	if bytes.Contains(given.Bytes(), alone.Bytes()) {
		t.Error("a run with given faults simulates synchronous replication")
	}
}
