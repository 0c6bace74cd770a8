package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	core "sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ha/fence"
	"sauh.dev/sauh/internal/ha/fence/fencetest/bmc"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// tryFence runs in a node and uses the fence methods as Sauh's per-node daemon would. It prints the result of each;
// "proof" means that the BMC confirmed that the power is off.
func tryFence(what, node, password, timeout string) error {
	text, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	cfg, err := pveconf.ParseFence(text)
	if err != nil {
		return err
	}
	limit, err := time.ParseDuration(timeout)
	if err != nil {
		return err
	}
	for i := range cfg {
		cfg[i].Timeout, cfg[i].AskTimeout = limit, limit
	}
	set := fence.Build(cfg, fence.Node{Name: node}, fence.Env{
		Secret: func(string) (string, error) { return password, nil }, Now: sys.BootTime, Wall: time.Now,
	})
	defer set.Close()
	signs := func() []core.Sign { return nil }
	var out fence.Outcome
	if what == "shoot" {
		out = set.Fence(context.Background(), sys.BootTime(), signs, nil)
	} else {
		out = set.Query(context.Background(), signs)
	}
	for _, s := range out.Results {
		if s.Proof != nil {
			fmt.Println("proof")
		} else {
			fmt.Println(s.Reason)
		}
	}
	return nil
}

// fenceFrom runs tryFence in a node, with methods of one type.
func fenceFrom(t *testing.T, r *Lab, typ, from, what, node string) string {
	t.Helper()
	cfg, err := r.FenceConfig(t.Context(), typ)
	if err != nil {
		t.Fatal(err)
	}
	// Give a working BMC plenty of time. A long wait for a broken one proves nothing more.
	st, timeout := nodeStatus(t, r, node), "1m"
	if f := st.BMC.Fault; f == bmc.Hang || f == bmc.Dead || f == bmc.Tied && st.Power == StateOff {
		timeout = "700ms"
	}
	cmd := r.Exec(t.Context(), from, "sauh", "helper", "fence", what, node, st.BMC.Password, timeout)
	cmd.Stdin = strings.NewReader(cfg)
	out, err := cmd.Output()
	if err != nil {
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			t.Logf("%s", exit.Stderr)
		}
		t.Fatalf("%s %s from %s: %v: %s", what, node, from, err, out)
	}
	return strings.TrimSpace(string(out))
}

func TestBMCFencesNodeAndFaultyBMCDoesNotConfirm(t *testing.T) {
	t.Parallel()
	for _, typ := range []string{pveconf.FenceRedfish, pveconf.FenceIPMI} {
		t.Run(typ, func(t *testing.T) {
			t.Parallel()
			if _, err := exec.LookPath(bmc.IPMISimProgram); err != nil && typ == pveconf.FenceIPMI {
				t.Skip("needs the program ipmi_sim: install the package openipmi")
			}
			switchByBMC(t, newLab(t, 3), typ)
		})
	}
}

func setFault(t *testing.T, r *Lab, node string, f BMCFault) {
	t.Helper()
	if err := r.BMC(t.Context(), node, f); err != nil {
		t.Fatal(err)
	}
}

func switchByBMC(t *testing.T, r *Lab, typ string) {
	if got := fenceFrom(t, r, typ, "n1", "ask", "n2"); !strings.Contains(got, "power state is on") {
		t.Errorf("powered-on node: %s", got)
	}
	for _, c := range []struct {
		fault BMCFault
		want  string
	}{
		{"hang", "the fence method timed out"},
		{"dead", "the fence method timed out"},
		{"wrong", "belongs to another machine"},
	} {
		setFault(t, r, "n2", c.fault)
		for _, what := range []string{"ask", "shoot"} {
			if got := fenceFrom(t, r, typ, "n1", what, "n2"); !strings.Contains(got, c.want) &&
				!(c.fault == "dead" && strings.Contains(got, "no route")) {
				t.Errorf("%s, %s: %s", c.fault, what, got)
			}
		}
		for _, n := range []string{"n2", "n3"} {
			if st := nodeStatus(t, r, n); st.Power != StateOn || st.Boots != 1 {
				t.Errorf("%s: %s is %s", c.fault, n, st.Power)
			}
		}
	}
	setFault(t, r, "n2", "none")
	if got := fenceFrom(t, r, typ, "n1", "shoot", "n2"); got != "proof" {
		t.Errorf("shoot: %s", got)
	}
	if st := nodeStatus(t, r, "n2"); st.Power != StateOff || len(st.PIDs) != 0 {
		t.Errorf("n2 is %s, processes %v", st.Power, st.PIDs)
	}
	// The BMC outlives its node, unless a fault ties it to the node's power.
	if got := fenceFrom(t, r, typ, "n3", "ask", "n2"); got != "proof" {
		t.Errorf("powered-off node: %s", got)
	}
	setFault(t, r, "n2", "tied")
	if got := fenceFrom(t, r, typ, "n3", "ask", "n2"); got == "proof" {
		t.Error("a BMC without power confirmed the fence")
	}
	power(t, r, "n2", PowerOn)
	if got := fenceFrom(t, r, typ, "n3", "ask", "n2"); !strings.Contains(got, "power state is on") {
		t.Errorf("after power on: %s", got)
	}
	if err := r.BMC(t.Context(), "n2", "sleepy"); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("unknown fault: %v", err)
	}
	if err := r.BMC(t.Context(), "n9", "hang"); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("unknown node: %v", err)
	}
}

func TestIPMIReportsActualPowerState(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath(bmc.IPMISimProgram); err != nil {
		t.Skip("needs the program ipmi_sim: install the package openipmi")
	}
	r := newLab(t, 2)
	const on = "power state is on"
	checkReport := func(what, want string) {
		t.Helper()
		if got := fenceFrom(t, r, pveconf.FenceIPMI, "n1", "ask", "n2"); !strings.Contains(got, want) {
			t.Errorf("%s: %s", what, got)
		}
	}
	_ = r.Exec(t.Context(), "n2", "sauh", "helper", "poweroff").Run()
	testutil.Eventually(t, "off", func() bool { return nodeStatus(t, r, "n2").Power == StateOff })
	checkReport("powered itself off", "proof")
	power(t, r, "n2", PowerOn)
	checkReport("switched on by hand", on)
	_ = r.Exec(t.Context(), "n2", "sauh", "helper", "reboot").Run()
	awaitBoot(t, r, "n2", 3)
	checkReport("rebooted itself", on)
	setFault(t, r, "n2", "lie")
	checkReport("a BMC that falsely reports off", "proof") // a cluster's fence tests exist to detect this
	if got := fenceFrom(t, r, pveconf.FenceIPMI, "n1", "shoot", "n2"); got != "proof" ||
		nodeStatus(t, r, "n2").Power != StateOn {
		t.Errorf("fenced by a BMC that falsely reports off: %s", got)
	}
	setFault(t, r, "n2", "early")
	if got := fenceFrom(t, r, pveconf.FenceIPMI, "n1", "shoot", "n2"); got != "proof" {
		t.Errorf("fenced by a BMC that reports off too early: %s", got)
	}
	testutil.Eventually(t, "the node is eventually off", func() bool {
		return nodeStatus(t, r, "n2").Power == StateOff
	})
	setFault(t, r, "n2", "none")
	chassis := func(words ...string) (string, error) { return runChassis(t.Context(), r.Dir(), "n2", words) }
	if _, err := chassis("set", "power", "1"); err != nil || nodeStatus(t, r, "n2").Power != StateOn {
		t.Errorf("set power 1: %v", err)
	}
	if _, err := chassis("set", "reset", "1"); err != nil || nodeStatus(t, r, "n2").Boots != 5 {
		t.Errorf("set reset 1: %v", err)
	}
	if got, err := chassis("get", "power"); err != nil || got != "power:1\n" {
		t.Errorf("get power: %q, %v", got, err)
	}
	if _, err := chassis("set", "identify", "15 0"); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("unsupported chassis command: %v", err)
	}
}

func TestFenceConfigListsEachBMC(t *testing.T) {
	pin := strings.Repeat("ab", 32)
	got, err := fenceConfig(Status{Nodes: []NodeStatus{
		{
			Node: "n1",
			BMC:  &BMCStatus{Address: BMCAddress(1), UUID: "11111111-2222-4333-8444-555555555555", Fingerprint: pin},
		},
	}})
	want := "redfish: n1-bmc\n\tnode n1\n\taddress 10.10.1.65:443\n\tuser sauh\n\tpassword-file priv/fence/lab-n1\n" +
		"\tuuid 11111111-2222-4333-8444-555555555555\n\tverify-gap 0.5\n\tfingerprint " + pin + "\n"
	if diff := cmp.Diff(verifyGapComment+want, got); diff != "" || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
	if _, err := pveconf.ParseFence([]byte(got)); err != nil {
		t.Error(err)
	}
	both := Status{Nodes: []NodeStatus{
		{
			Node: "n2",
			BMC: &BMCStatus{
				Address: BMCAddress(2), IPMI: BMCAddress(2) + ":623", UUID: "11111111-2222-4333-8444-555555555555",
				Fingerprint: pin,
			},
		},
	}}
	ipmi := "ipmi: n2-ipmi\n\tnode n2\n\taddress 10.10.1.66:623\n\tuser sauh\n\tpassword-file priv/fence/lab-n2\n" +
		"\tuuid 11111111-2222-4333-8444-555555555555\n\tverify-gap 0.5\n"
	redfish := strings.NewReplacer("n1", "n2", "10.10.1.65", "10.10.1.66").Replace(want)
	if got, err = fenceConfig(both); err != nil || got != verifyGapComment+redfish+"\n"+ipmi {
		t.Errorf("%v (-want +got):\n%s", err, cmp.Diff(verifyGapComment+redfish+"\n"+ipmi, got))
	}
	if got, err = fenceConfig(both, pveconf.FenceIPMI); err != nil || got != verifyGapComment+ipmi {
		t.Errorf("%v (-want +got):\n%s", err, cmp.Diff(verifyGapComment+ipmi, got))
	}
	if _, err := fenceConfig(both, pveconf.FenceCeph); !errors.Is(err, model.ErrInvalid) {
		t.Error(err)
	}
	without := Status{Nodes: []NodeStatus{{Node: "n1", BMC: &BMCStatus{Address: BMCAddress(1)}}}}
	if _, err := fenceConfig(without, pveconf.FenceIPMI); !errors.Is(err, model.ErrUnavailable) {
		t.Error(err)
	}
	if _, err := fenceConfig(Status{Nodes: []NodeStatus{{Node: "n1"}}}); !errors.Is(err, model.ErrUnavailable) {
		t.Error(err)
	}
}
