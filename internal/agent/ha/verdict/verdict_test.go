package verdict_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// cluster is the real node n1, the owner n2 of guest 100, and n3, which is in maintenance.
type cluster struct {
	*agenttest.Node
	nas string
	now time.Time
}

const disk = "virtio0: nas:100/vm-100-disk-0.raw\n"

func newCluster(t *testing.T, config string) *cluster {
	t.Helper()
	testutil.NeedQEMU(t)
	c := &cluster{Node: agenttest.NewAPINode(t), nas: t.TempDir(), now: time.Now()}
	c.Put(state.StorageCfgKey, "dir: nas\n\tpath "+c.nas+"\n\tcontent images,iso\n\tshared 1\n\n"+
		"dir: loc\n\tpath "+t.TempDir()+"\n\tcontent images,iso\n\n"+
		"dir: off\n\tpath "+t.TempDir()+"\n\tcontent snippets\n\tshared 1\n\tis_mountpoint yes\n\n"+
		"dir: far\n\tpath /far\n\tcontent iso\n\tshared 1\n\tnodes n2\n")
	c.Put(model.LivePrefix+"n1", string(state.MustJSON(model.Live{BootID: c.Agent.BootID, Epoch: 1, Seq: 2})))
	c.Put(model.HARequestPrefix+"n3", `{"maintenance":true}`)
	c.Put(model.GuestConfigKey("n2", 100), config)
	c.Put(model.ProtectedPrefix+"100", `{"node":"n2"}`)
	c.Put(state.HAResourcesKey, "vm: 100\n")
	c.create("images/100/vm-100-disk-0.raw")
	c.create("template/iso/x.iso")
	return c
}

func (c *cluster) create(file string) {
	path := filepath.Join(c.nas, file)
	testutil.Must(c.T, os.MkdirAll(filepath.Dir(path), 0o700))
	testutil.Must(c.T, os.WriteFile(path, make([]byte, 4096), 0o600))
}

// verdictAfter advances the time by d and returns the guest's verdict: whether HA would recover it ("protected"), and
// where.
func (c *cluster) verdictAfter(d time.Duration) api.HAProtection {
	c.T.Helper()
	c.now = c.now.Add(d)
	testutil.Must(c.T, c.Member.Verdicts.Round(c.T.Context(), c.now))
	return testutil.Value(c.Member.Backend.HA.HACheck(c.T.Context(), false))(c.T).Guests[0]
}

func TestVerdictListsOmittedDevicesOrWhyRecoveryWouldFail(t *testing.T) {
	for name, tt := range map[string]struct{ config, verdict, text string }{
		"nothing special": {disk, api.HAProtected, ""},
		"an unused local volume": {
			"unused0: loc:100/vm-100-disk-1.raw\n" + disk, api.HAProtected, "unused0 (loc:100/",
		},
		"a local CD": {
			"ide2: loc:iso/x.iso,media=cdrom\n" + disk, api.HAProtected, "ide2 (loc:iso/x.iso)",
		},
		"a shared CD":                  {"ide2: nas:iso/x.iso,media=cdrom\n" + disk, api.HAProtected, ""},
		"a vanished CD":                {"ide2: nas:iso/y.iso,media=cdrom\n" + disk, api.HAProtected, "the CD in ide2"},
		"a CD on another node's share": {"ide2: far:iso/x.iso,media=cdrom\n" + disk, api.HAProtected, "the CD in ide2"},
		"a local cloud-init drive": {
			"ide2: loc:100/vm-100-cloudinit.raw,media=cdrom\n" + disk, api.HAProtected, "",
		},
		"an interrupted snapshot": {"lock: snapshot\n" + disk, api.HAProtected, ""},
		"a pending local disk": {
			disk + "\n[PENDING]\nvirtio1: loc:100/vm-100-disk-1.raw\n", api.HAProtected, "virtio1 (loc:",
		},
		"a pending missing bridge": {
			disk + "\n[PENDING]\nnet0: virtio,bridge=nosuchbr\n", api.HAProtected, "pending changes (net0: bridge",
		},
		"pending memory": {disk + "\n[PENDING]\nmemory: 65536\n", api.HAProtected, "pending changes"},
		"local saved memory": {
			"lock: suspended\n" + disk + "vmstate: loc:100/vm-100-state-x.raw\n", api.HAProtected, "vmstate (loc:",
		},
		"a local disk": {
			"virtio0: loc:100/vm-100-disk-0.raw\n", api.HAUnprotected, "no other node has a replica",
		},
		"only a local CD":    {"ide2: loc:iso/x.iso,media=cdrom\n", api.HAUnprotected, "ide2 is on storage loc"},
		"only a vanished CD": {"ide2: nas:iso/y.iso,media=cdrom\n", api.HAUnprotected, "n1 could not start it: ide2"},
		"a script on a share that is not mounted": {
			"hookscript: off:snippets/hook.sh\n" + disk, api.HAUnprotected, "n1 could not start it",
		},
		"a missing disk": {
			"virtio0: nas:100/vm-100-disk-9.raw\n", api.HAUnprotected, "n1 could not start it: virtio0",
		},
		"a missing bridge": {
			"net0: virtio,bridge=nosuchbr\n" + disk, api.HAUnprotected, "bridge 'nosuchbr' does not exist",
		},
		"an unknown machine": {"machine: pc-q35-99.0\n" + disk, api.HAUnprotected, "does not support machine type"},
		"a persistent lock":  {"lock: create\n" + disk, api.HAUnprotected, "is locked (create)"},
		"too much memory": {
			"memory: 65536\n" + disk, api.HAUnprotected, "n2 is assumed to have failed; n3 is in maintenance",
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, tt.config)
			before := c.Dump().Keys
			got := c.verdictAfter(0)
			text := got.Reason + strings.Join(got.Without, "; ")
			if got.Verdict != tt.verdict || !strings.Contains(text, tt.text) || (text == "") != (tt.text == "") {
				t.Errorf("got %+v, want %s with %q", got, tt.verdict, tt.text)
			}
			after := c.Dump().Keys
			delete(after, model.HAStartablePrefix+"n1")
			if diff := cmp.Diff(before, after); diff != "" || len(c.Volumes("loc")) > 0 {
				t.Errorf("the check created %q and changed the store:\n%s", c.Volumes("loc"), diff)
			}
			c.allAgree(got)
		})
	}
}

func TestGuestIsUnprotectedWithUnsupportedQEMU(t *testing.T) {
	c := newCluster(t, disk)
	c.Agent.Host.SetVersion("10.0.2", nil)
	if got := c.verdictAfter(0); got.Verdict != api.HAUnprotected || !strings.Contains(got.Reason, "to Debian 13") {
		t.Errorf("got %+v", got)
	}
}

// allAgree checks that status, explain and what-if show the verdict.
func (c *cluster) allAgree(want api.HAProtection) {
	t, ctx, b := c.T, c.T.Context(), c.Member.Backend.HA
	t.Helper()
	protected := want.Verdict == api.HAProtected
	status := testutil.Value(b.HAStatus(ctx))(t)
	if diff := cmp.Diff(&want, status.Services[0].Protection); diff != "" ||
		(status.Tolerance.Nodes == 1) != protected {
		t.Errorf("status tolerates %+v, and its verdict differs:\n%s", status.Tolerance, diff)
	}
	explained := testutil.Value(b.HAExplain(ctx, "vm:100"))(t)
	if diff := cmp.Diff(&want, explained.Protection); diff != "" || explained.Protected != protected {
		t.Errorf("explain reports protected = %v, and its verdict differs:\n%s", explained.Protected, diff)
	}
	plan := testutil.Value(b.HAWhatIf(ctx, []string{"n2"}))(t)
	if all := slices.Concat(plan.Moves, plan.Down); len(all) != 1 || all[0].To != want.To || !all[0].Wanted {
		t.Errorf("what-if: %+v", plan)
	}
}

func TestVerdictTracksMissingAndRestoredFilesWithinAMinute(t *testing.T) {
	c := newCluster(t, "ide2: nas:iso/x.iso,media=cdrom\n"+disk)
	c.verdictAfter(0)
	testutil.Must(t, os.Remove(filepath.Join(c.nas, "template/iso/x.iso")))
	if got := c.verdictAfter(45 * time.Second); got.Verdict != api.HAProtected || len(got.Without) != 1 {
		t.Errorf("without the CD image: %+v", got)
	}
	testutil.Must(t, os.Remove(filepath.Join(c.nas, "images/100/vm-100-disk-0.raw")))
	if got := c.verdictAfter(45 * time.Second); got.Verdict != api.HAUnprotected {
		t.Errorf("without the disk: %+v", got)
	}
	c.create("images/100/vm-100-disk-0.raw")
	c.create("template/iso/x.iso")
	if got := c.verdictAfter(5 * time.Second); got.Verdict != api.HAProtected || got.Without != nil {
		t.Errorf("with both: %+v", got)
	}
}

func TestFreshCheckRerunsStartChecksAndListsUncheckedNodes(t *testing.T) {
	c := newCluster(t, disk)
	c.verdictAfter(0)
	testutil.Must(t, os.Remove(filepath.Join(c.nas, "images/100/vm-100-disk-0.raw")))
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { c.Member.Verdicts.Run(t.Context()) })
	got := testutil.Value(c.Member.Backend.HA.HACheck(t.Context(), true))(t)
	if got.Guests[0].Verdict != api.HAUnprotected || !slices.Equal(got.Unchecked, []string{"n2", "n3"}) {
		t.Errorf("%+v", got)
	}
}

func TestRecoveryTargetIsANodeThatCanStartTheGuest(t *testing.T) {
	c := newCluster(t, "net0: virtio,bridge=nosuchbr\n"+disk)
	c.Delete(model.HARequestPrefix + "n3")
	if got := c.verdictAfter(0); got.To != "n3" {
		t.Errorf("%+v", got)
	}
	c.Put(model.HAStartablePrefix+"n3", `{"boot_id":"an earlier one","guests":{"100":{"error":"no"}}}`)
	if got := c.verdictAfter(0); got.To != "n3" {
		t.Errorf("with a refusal of an earlier boot: %+v", got)
	}
}

func TestTheVerdictCoversQuorumAndTheStateOfTheResource(t *testing.T) {
	for name, tt := range map[string]struct{ key, value, verdict, reason string }{
		"error": {
			model.HAStatusPrefix + "vm:100",
			string(state.MustJSON(ha.Status{State: ha.StatusError, Node: "n2", Reason: "boom"})),
			api.HADown, "boom",
		},
		"stopped":  {state.HAResourcesKey, "vm: 100\n\tstate stopped\n", api.HAInactive, "(stopped)"},
		"ignored":  {state.HAResourcesKey, "vm: 100\n\tstate ignored\n", api.HAInactive, "ignored"},
		"disarmed": {model.HARequestPrefix + "n2", `{"disarm":"freeze"}`, api.HAUnprotected, "disarmed"},
		// No node has registered the guest with its guard (its self-fencing daemon).
		"unguarded": {model.ProtectedPrefix + "100", `{"node":""}`, api.HAUnprotected, "not guarded"},
		"no quorum": {
			model.LivePrefix + "n3", `{"boot_id":"b-n3","epoch":2,"fenced":true}`, api.HAUnprotected, "no quorum",
		},
		"fenced": {
			model.LivePrefix + "n2", `{"boot_id":"b-n2","epoch":2,"fenced":true}`, api.HADown,
			"recovering the guest on n1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, disk)
			c.Put(tt.key, tt.value)
			if got := c.verdictAfter(0); got.Verdict != tt.verdict || !strings.Contains(got.Reason, tt.reason) {
				t.Errorf("got %+v, want %s with %q", got, tt.verdict, tt.reason)
			}
		})
	}
}

func TestTheVerdictOnAnUnfenceableGuestGivesTheRemedy(t *testing.T) {
	c := newCluster(t, disk)
	st := ha.Status{State: ha.StatusStarted, Node: "n2", Reason: "io_uring: " + ha.UnfenceableRemedy}
	c.Put(model.HAStatusPrefix+"vm:100", string(state.MustJSON(st)))
	c.Delete(model.ProtectedPrefix + "100")
	if got := c.verdictAfter(0); got.Verdict != api.HAUnprotected || got.Reason != st.Reason {
		t.Errorf("got %+v", got)
	}
}
