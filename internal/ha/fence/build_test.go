package fence_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	core "sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ha/fence"
	"sauh.dev/sauh/internal/ha/fence/ceph"
	"sauh.dev/sauh/internal/ha/fence/fencetest"
	"sauh.dev/sauh/internal/ha/fence/fencetest/bmc"
	"sauh.dev/sauh/internal/ha/fence/ipmi"
	"sauh.dev/sauh/internal/ha/fence/redfish"
)

// env returns the dependencies that an agent would provide.
func env(c *fencetest.Ceph) fence.Env {
	start := time.Now()
	e := fence.Env{
		Secret: func(path string) (string, error) {
			if path != "priv/fence/n2" {
				return "", os.ErrNotExist
			}
			return "secret\n", nil
		},
		Now: func() time.Duration { return time.Since(start) + time.Hour }, Wall: time.Now,
	}
	if c != nil {
		e.Run = c.Run
	}
	return e
}

// testedEnv returns an Env in which the methods have passed a fence test without a power-off.
func testedEnv(cfg []pveconf.FenceMethod, n fence.Node) fence.Env {
	e := env(nil)
	set := fence.Build(cfg, n, e)
	defer set.Close()
	digests := set.Digests()
	e.LastTest = func(method string) core.TestResult {
		return core.TestResult{Method: method, Digest: digests[method], At: 1}
	}
	return e
}

func parse(t *testing.T, text string) []pveconf.FenceMethod {
	t.Helper()
	m, err := pveconf.ParseFence([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// withShortTimeouts shortens the timeouts that a test expects to expire. The others stay too long to expire even on a
// slow machine.
func withShortTimeouts(section string, queryErr, fenceErr error) string {
	if errors.Is(queryErr, fence.ErrTimeout) {
		section = strings.Replace(section, "\task-timeout 60", "\task-timeout 0.1", 1)
	}
	if errors.Is(fenceErr, fence.ErrTimeout) {
		section = strings.Replace(section, "\ttimeout 60", "\ttimeout 1", 1)
	}
	return section
}

func ipmiSection(address, more string) string {
	return "ipmi: bmc\n\tnode n2\n\taddress " + address +
		"\n\tuser admin\n\tpassword-file priv/fence/n2\n\ttimeout 60\n\task-timeout 60\n\tverify-gap 0.05\n" + more
}

func redfishSection(address, pin, more string) string {
	return "redfish: bmc\n\tnode n2\n\taddress " + address + "\n\tfingerprint " + pin +
		"\n\tuser sauh\n\tpassword-file priv/fence/n2\n\ttimeout 60\n\task-timeout 60\n\tverify-gap 0.05\n" + more
}

var n2 = fence.Node{Name: "n2", UUID: uuid}

const guid = "4c4c4544004a38108051b4c04f433232"

func TestIPMIFencingAndFaults(t *testing.T) {
	for _, c := range []struct {
		name               string
		fault              func(*fencetest.IPMISim)
		section            string
		node               fence.Node
		queryErr, fenceErr error // nil for a proof
		harmless           bool  // the BMC must receive no command
	}{
		{name: "healthy, node on", node: n2, queryErr: core.ErrNotOff},
		{name: "healthy, node off", node: n2, fault: func(s *fencetest.IPMISim) { s.Set("power", "0") }},
		{
			name: "power-off takes a second", node: n2, fault: func(s *fencetest.IPMISim) { s.Set("late", "1") },
			queryErr: core.ErrNotOff,
		},
		{
			name: "power-off is accepted and ignored", node: n2,
			fault: func(s *fencetest.IPMISim) { s.Set("deaf", "") }, queryErr: core.ErrNotOff,
			fenceErr: fence.ErrTimeout,
		},
		{
			name: "responds late", node: n2, fault: func(s *fencetest.IPMISim) { s.Set("slow", "4") },
			queryErr: fence.ErrTimeout, fenceErr: fence.ErrTimeout,
		},
		{
			name: "BMC of another machine", node: fence.Node{Name: "n2", UUID: other}, queryErr: core.ErrWrongMachine,
			fenceErr: core.ErrWrongMachine, harmless: true,
		},
		{
			name: "a node without UUID", node: fence.Node{Name: "n2"}, queryErr: core.ErrUnidentified,
			fenceErr: core.ErrUnidentified, harmless: true,
		},
		{
			name: "the UUID in the configuration", node: fence.Node{Name: "n2"}, section: "\tuuid " + uuid + "\n",
			queryErr: core.ErrNotOff,
		},
		{
			name: "any, not tested", node: fence.Node{Name: "n2"}, section: "\tuuid any\n",
			queryErr: core.ErrTestFailed, fenceErr: core.ErrTestFailed, harmless: true,
		},
		{
			name: "another user", node: n2, section: "\tcipher 3\n\tuser nobody\n", queryErr: ipmi.ErrAuth,
			fenceErr: ipmi.ErrAuth, harmless: true,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			sim := fencetest.StartIPMISim(t, guid)
			if c.fault != nil {
				c.fault(sim)
			}
			text := withShortTimeouts(ipmiSection(sim.Address, c.section), c.queryErr, c.fenceErr)
			if strings.Contains(c.section, "user") {
				text = strings.Replace(text, "\tuser admin\n", "", 1)
			}
			cfg := parse(t, text)
			set := fence.Build(cfg, c.node, testedEnv(cfg, c.node))
			t.Cleanup(set.Close)
			wantOutcome(t, "query", set.Query(t.Context(), noSigns), c.queryErr)
			wantOutcome(t, "fence", set.Fence(t.Context(), time.Hour, noSigns, nil), c.fenceErr)
			if c.harmless && sim.Commands() != "" {
				t.Errorf("commands: %s", sim.Commands())
			}
			if c.fenceErr == nil && sim.Power() {
				t.Error("proof obtained, but the node has power")
			}
		})
	}
}

// wantOutcome checks that the outcome is a proof, or the wanted error.
func wantOutcome(t *testing.T, what string, got fence.Outcome, want error) {
	t.Helper()
	if want == nil && got.Proof == nil || want != nil && (got.Proof != nil || !errors.Is(got.Results[0].Err, want)) {
		t.Errorf("%s: %+v, want %v", what, got, want)
	}
}

func TestRedfishFencingAndFaults(t *testing.T) {
	for _, c := range []struct {
		fault              bmc.Fault
		off                bool
		queryErr, fenceErr error
		commands           int // commands that reach the other machine
	}{
		{fault: bmc.Healthy, queryErr: core.ErrNotOff},
		{fault: bmc.Healthy, off: true},
		{fault: bmc.Hang, queryErr: fence.ErrTimeout, fenceErr: fence.ErrTimeout},
		{fault: bmc.Dead, queryErr: fence.ErrTimeout, fenceErr: fence.ErrTimeout},
		{fault: bmc.Late, queryErr: fence.ErrTimeout, fenceErr: fence.ErrTimeout},
		{fault: bmc.Tied, off: true, queryErr: fence.ErrTimeout, fenceErr: fence.ErrTimeout},
		{fault: bmc.Wrong, queryErr: core.ErrWrongMachine, fenceErr: core.ErrWrongMachine},
		{fault: bmc.Wrong, off: true, queryErr: core.ErrWrongMachine, fenceErr: core.ErrWrongMachine},
	} {
		t.Run(fmt.Sprintf("%s, off %v", c.fault, c.off), func(t *testing.T) {
			t.Parallel()
			machine, next := &fencetest.FakeMachine{ID: uuid}, &fencetest.FakeMachine{ID: other}
			b := &bmc.Redfish{User: "sauh", Password: "secret", Machine: machine, Other: next}
			b.SetFault(c.fault)
			if c.off {
				_ = machine.PowerOff(t.Context())
			}
			address, pin := fencetest.StartRedfish(t, b)
			cfg := parse(t, withShortTimeouts(redfishSection(address, pin, ""), c.queryErr, c.fenceErr))
			set := fence.Build(cfg, n2, testedEnv(cfg, n2))
			t.Cleanup(set.Close)
			wantOutcome(t, "query", set.Query(t.Context(), noSigns), c.queryErr)
			wantOutcome(t, "fence", set.Fence(t.Context(), time.Hour, noSigns, nil), c.fenceErr)
			if next.Commands() != 0 {
				t.Error("the neighbour was powered off")
			}
			if c.fenceErr == nil && machine.On() {
				t.Error("proof obtained, but the node has power")
			}
		})
	}
}

// A BMC that always reports off is exposed by a fence test, and by any sign of life from the node.
func TestLyingBMCIsExposedByFenceTestAndSignsOfLife(t *testing.T) {
	b := &bmc.Redfish{User: "sauh", Password: "secret", Machine: &fencetest.FakeMachine{ID: uuid}}
	b.SetFault(bmc.Lie)
	address, pin := fencetest.StartRedfish(t, b)
	cfg := parse(t, redfishSection(address, pin, ""))
	e := testedEnv(cfg, n2)
	set := fence.Build(cfg, n2, e)
	defer set.Close()
	alive := func() []core.Sign { return []core.Sign{{Kind: core.Heartbeat, At: e.Now()}} }
	wantOutcome(t, "query", set.Query(t.Context(), alive), core.ErrAlive)
	last := set.Test(t.Context(), fence.TestOptions{At: time.Now().Unix(), LivenessSignals: alive})[0]
	if !strings.Contains(last.Failed, "is unreliable") {
		t.Errorf("%+v", last)
	}
	e.LastTest = func(string) core.TestResult { return last }
	after := fence.Build(cfg, n2, e)
	defer after.Close()
	wantOutcome(t, "query", after.Query(t.Context(), noSigns), core.ErrTestFailed)
	wantOutcome(t, "fence", after.Fence(t.Context(), time.Hour, noSigns, nil), core.ErrTestFailed)
}

func TestFenceTestSuggestsMissingUUID(t *testing.T) {
	b := &bmc.Redfish{User: "sauh", Password: "secret", Machine: &fencetest.FakeMachine{ID: uuid}}
	address, pin := fencetest.StartRedfish(t, b)
	set := fence.Build(parse(t, redfishSection(address, pin, "")), fence.Node{Name: "n2"}, env(nil))
	defer set.Close()
	last := set.Test(t.Context(), fence.TestOptions{At: time.Now().Unix(), LivenessSignals: noSigns})[0]
	if !strings.Contains(strings.ToLower(last.Failed), "set uuid="+uuid) {
		t.Errorf("%+v", last)
	}
}

func TestPowerOffTestMakesUnidentifiedBMCUsable(t *testing.T) {
	t.Parallel() // mostly waits for late signs of life
	box := &fencetest.FakeMachine{}
	b := &bmc.Redfish{User: "sauh", Password: "secret", Machine: box}
	address, pin := fencetest.StartRedfish(t, b)
	cfg, e := parse(t, redfishSection(address, pin, "\tuuid any\n")), env(nil)
	set := fence.Build(cfg, n2, e)
	defer set.Close()
	last := set.Test(t.Context(), fence.TestOptions{
		At: time.Now().Unix(), LivenessSignals: noSigns, BeforePowerOff: func(context.Context) error { return nil },
	})[0]
	if last.Failed != "" || !last.PoweredOff || box.On() {
		t.Fatalf("%+v", last)
	}
	e.LastTest = func(string) core.TestResult { return last }
	after := fence.Build(cfg, n2, e)
	defer after.Close()
	got := after.Query(t.Context(), noSigns)
	if got.Proof == nil || got.Proof.Grade != core.Unidentified {
		t.Errorf("%+v", got)
	}
}

func allow(context.Context) error { return nil }

func TestAllMethodsRaceAndBlocklistIsReleased(t *testing.T) {
	c := fencetest.NewCeph(t)
	c.Image("rbd/vm-100", "10.77.0.12:0/1000")
	hole := fencetest.StartRelay(t, "")
	text := ipmiSection(hole.Address, "") +
		"\nceph: rbd\n\tstorages fast\n\nipmi: n3\n\tnode n3\n\taddress h\n\tuser u\n\tpassword-file priv/x\n"
	node := n2
	node.Addresses = []string{"10.77.0.12"}
	node.RBD = []string{"fast"}
	node.Guests = []core.Guest{{VMID: 100, Disks: []core.Disk{{Storage: "fast", Writable: true, Image: "rbd/vm-100"}}}}
	set := fence.Build(parse(t, text), node, env(c))
	defer set.Close()
	got := set.Fence(t.Context(), time.Hour, noSigns, nil)
	if got.Proof == nil || got.Proof.Method != "ceph: rbd" || !got.Proof.Covers(100) || len(got.Results) != 2 {
		t.Errorf("%+v", got)
	}
	for _, result := range got.Results {
		if errors.Is(result.Err, fence.ErrTimeout) {
			t.Errorf("the proof waited for the unresponsive BMC: %+v", result)
		}
	}
	if err := set.Release(t.Context(), core.Dead{Node: "n2"}, allow); err == nil || len(c.Blocked()) != 1 {
		t.Errorf("released without an epoch: %v", err)
	}
	if err := set.Release(t.Context(), core.Dead{Node: "n2", Epoch: 4}, allow); err != nil || len(c.Blocked()) != 0 {
		t.Errorf("%v, %v", err, c.Blocked())
	}
}

func TestBlocklistWithoutRBDStorageIsUnusable(t *testing.T) {
	c := fencetest.NewCeph(t)
	node := n2
	node.Addresses, node.RBD = []string{"10.77.0.12"}, []string{"another"}
	text, e := "ceph: rbd\n\tstorages fast\n", env(c)
	set := fence.Build(parse(t, text), node, e)
	defer set.Close()
	last := set.Test(t.Context(), fence.TestOptions{At: 1, LivenessSignals: noSigns})[0]
	e.LastTest = func(string) core.TestResult { return last }
	after := fence.Build(parse(t, text), node, e)
	defer after.Close()
	if got := after.Methods()[0]; got.Grade != core.Unusable || !strings.Contains(got.Reason, "it has no effect") {
		t.Errorf("%+v", got)
	}
	wantOutcome(t, "fence", after.Fence(t.Context(), time.Hour, noSigns, nil), core.ErrNotCovered)
	if blocked := c.Blocked(); len(blocked) != 0 {
		t.Errorf("blocked %v", blocked)
	}
}

func TestBrokenMethodReportsItsError(t *testing.T) {
	set := fence.Build(parse(t, strings.Replace(ipmiSection("h", ""), "priv/fence/n2", "priv/gone", 1)), n2, env(nil))
	defer set.Close()
	wantOutcome(t, "query", set.Query(t.Context(), noSigns), os.ErrNotExist)
	if r := set.Test(t.Context(), fence.TestOptions{At: 1, LivenessSignals: noSigns})[0]; r.Failed == "" {
		t.Error("its fence test passed")
	}
}

var (
	_ fence.BMC    = (*ipmi.Client)(nil)
	_ fence.BMC    = (*redfish.Client)(nil)
	_ fence.Fencer = (*ceph.Blocklist)(nil)
)
