package haadmin_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/haadmin"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// wantInvalid checks that err is an InvalidError for param and line (0 for none) whose message contains the words.
func wantInvalid(t *testing.T, err error, param string, line int, words ...string) {
	t.Helper()
	var inv *model.InvalidError
	if !errors.As(err, &inv) || inv.Param != param || inv.Line != line {
		t.Errorf("%v is not about %s in line %d", err, param, line)
		return
	}
	for _, w := range words {
		if !strings.Contains(inv.Msg, w) {
			t.Errorf("%q does not contain %q", inv.Msg, w)
		}
	}
}

func set(pairs ...string) api.Edit {
	e := api.Edit{Set: map[string]string{}}
	for i := 0; i < len(pairs); i += 2 {
		e.Set[pairs[i]] = pairs[i+1]
	}
	return e
}

func TestResourceEditIsValidatedAndPreservesRestOfFile(t *testing.T) {
	n := agenttest.NewAPINode(t, 100, 101)
	n.Put(state.HAResourcesKey, "# ours\nvm: 100\n\tstate started\n\tfuture-key 1\n\nvm: 101\n\tstate started\n")
	h := n.Member.Backend.HA
	testutil.Must(t,
		h.HASet(t.Context(), "vm:100",
			set("max_restart", "3", "after", "vm:101:agent", "reset-on", "panicked", "order", "5")))
	want := "# ours\nvm: 100\n\tstate started\n\tfuture-key 1\n\tafter vm:101:agent\n\tmax_restart 3\n\torder 5\n" +
		"\treset-on panicked\n\nvm: 101\n\tstate started\n"
	if diff := cmp.Diff(want, n.Get(state.HAResourcesKey)); diff != "" {
		t.Error(diff)
	}
	n.Sync()
	wantInvalid(t, h.HASet(t.Context(), "vm:100", set("max_restart", "often")), "max_restart", 0, `"often"`)
	wantInvalid(t, h.HASet(t.Context(), "vm:100", set("state", "running")), "state", 0, "started")
	wantInvalid(t, h.HASet(t.Context(), "vm:100", set("comment", "a\nstate: x")), "comment", 0, "a single line")
	wantInvalid(t, h.HASet(t.Context(), "vm:100", set("after", "vm:100")), "after", 0, "itself")
	wantInvalid(t, h.HASet(t.Context(), "vm:100", set("after", "vm:999")), "after", 0, "vm:999", "not an HA resource")
	wantInvalid(t, h.HASet(t.Context(), "vm:101", set("after", "vm:100:30")), "after", 0,
		"vm:100 after vm:101 after vm:100")
	wantInvalid(t, h.HASet(t.Context(), "vm:100", set("reset-on", "bored")), "reset-on", 0, `"bored"`)
	if diff := cmp.Diff(want, n.Get(state.HAResourcesKey)); diff != "" {
		t.Errorf("a refusal changed the file: %s", diff)
	}
	// A removed resource is dropped from the dependencies.
	testutil.Must(t, h.HARemove(t.Context(), "vm:101", true))
	if got := n.Get(state.HAResourcesKey); strings.Contains(got, "after") || strings.Contains(got, "vm: 101") {
		t.Error(got)
	}
}

func TestRemovedResourceLeavesNoRecordsAndNoEmptyRule(t *testing.T) {
	n := agenttest.NewAPINode(t, 100, 101, 102)
	n.Put(state.HARulesKey, "resource-affinity: pair\n\tresources vm:100,vm:101\n\taffinity negative\n\n"+
		"node-affinity: near\n\tresources vm:100,vm:102\n\tnodes n1\n\nnode-affinity: alone\n\tresources vm:100\n"+
		"\tnodes n1\n")
	n.Put(model.HAStatusPrefix+"vm:100", `{"state":"started"}`)
	n.Put(model.HACommandPrefix+"vm:100", `{"kind":"migrate"}`)
	testutil.Must(t, n.Member.Backend.HA.HARemove(t.Context(), "vm:100", true))
	if got := n.Get(state.HARulesKey); got != "node-affinity: near\n\tresources vm:102\n\tnodes n1\n" {
		t.Error(got)
	}
	if n.Get(model.HAStatusPrefix+"vm:100") != "" || n.Get(model.HACommandPrefix+"vm:100") != "" {
		t.Error("a record is left behind")
	}
}

func TestDestroyAndAddToHAAreExclusive(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	key, file := model.GuestConfigKey("n1", 100), n.Get(model.GuestConfigKey("n1", 100))
	n.Put(state.HAResourcesKey, "")
	n.Sync()
	gone := sync.OnceFunc(func() { n.Delete(key) })
	n.Store.OnTxn(func(store.Txn) error { gone(); return nil })
	testutil.WantError(t, n.Member.Backend.HA.HAAdd(t.Context(), api.HAResource{SID: "vm:100"}), model.ErrConflict,
		"add vm:100: modified concurrently; check the current state and retry")

	n.Put(key, file)
	n.Sync()
	added := sync.OnceFunc(func() { agenttest.PutKey(t, n.Other, state.HAResourcesKey, "vm: 100\n") })
	n.Store.OnTxn(func(txn store.Txn) error {
		if slices.ContainsFunc(txn.Then, func(op store.Op) bool { return op.Key == key }) {
			added()
		}
		return nil
	})
	err := n.DestroyGuest(100)
	if !errors.Is(err, model.ErrBusy) || !strings.Contains(err.Error(), "used in HA resources") || n.Get(key) != file {
		t.Errorf("%v, and its file contains %q", err, n.Get(key))
	}
}

func TestConflictingRuleIsRefusedWithMinimalSet(t *testing.T) {
	n := agenttest.NewAPINode(t, 100, 101, 102)
	r := n.Member.Backend.Rules
	add := func(typ, id string, e api.Edit) error {
		err := r.AddRule(t.Context(), api.Section{Type: typ, ID: id, Values: e.Set})
		n.Sync()
		return err
	}
	wantInvalid(t, add("resource-affinity", "first", set("resources", "vm:100", "affinity", "negative")), "rule", 0,
		"rule first is invalid")
	testutil.Must(t, add("resource-affinity", "apart", set("resources", "vm:100,vm:101", "affinity", "negative")))
	testutil.Must(t, add("node-affinity", "other", set("resources", "vm:102", "nodes", "n1")))
	before := n.Get(state.HARulesKey)
	wantInvalid(t,
		add("resource-affinity", "together", set("resources", "vm:100,vm:101,vm:102", "affinity", "positive")),
		"rule", 0, "apart and together conflict")
	wantInvalid(t, add("resource-affinity", "lonely", set("resources", "vm:100", "affinity", "positive")), "rule", 0,
		"rule lonely is invalid: it contains only")
	wantInvalid(t, add("node-affinity", "nowhere", set("resources", "vm:100", "nodes", "n9")), "nodes", 0, "n9",
		"n1, n2, n3")
	wantInvalid(t, add("node-affinity", "nobody", set("resources", "vm:999", "nodes", "n1")), "resources", 0,
		"cannot use unmanaged resource(s) vm:999")
	wantInvalid(t, add("node-affinity", "x", set("resources", "vm:100", "nodes", "n1")), "rule", 0, `"x"`)
	wantInvalid(t, add("node-affinity", "heavy", set("resources", "vm:100", "nodes", "n1", "weight", "5")), "weight", 0,
		"not supported by a node-affinity rule")
	wantInvalid(t, add("node-affinity", "empty", set("resources", "vm:100")), "nodes", 0, "has no nodes")
	if diff := cmp.Diff(before, n.Get(state.HARulesKey)); diff != "" {
		t.Errorf("a refusal changed the file: %s", diff)
	}
	// A comment is stored as Proxmox VE stores it, and shown as it was written.
	testutil.Must(t, r.SetRule(t.Context(), "apart", set("comment", "a: b\nc", "disable", "1")))
	n.Sync()
	all, err := r.Rules(t.Context())
	testutil.Must(t, err)
	if got := all.List[0].Values["comment"]; got != "a: b\nc" {
		t.Errorf("%q", got)
	}
	testutil.Must(t, add("resource-affinity", "together", set("resources", "vm:100,vm:101", "affinity", "positive")))
	wantInvalid(t, r.SetRule(t.Context(), "apart", set("disable", "0")), "rule", 0, "conflict")
}

func TestImportedConflictCanBeFixedRuleByRule(t *testing.T) {
	n := agenttest.NewAPINode(t, 100, 101)
	n.Put(state.HARulesKey, "resource-affinity: apart\n\tresources vm:100,vm:101\n\taffinity negative\n\n"+
		"resource-affinity: together\n\tresources vm:100,vm:101\n\taffinity positive\n\nnode-affinity: near\n"+
		"\tresources vm:100\n\tnodes n1\n")
	testutil.Must(t, n.Member.Backend.Rules.SetRule(t.Context(), "near", set("nodes", "n2")))
	n.Sync()
	st, err := n.Member.Backend.HA.HAStatus(t.Context())
	testutil.Must(t, err)
	if !slices.ContainsFunc(st.Problems, func(p doctor.Issue) bool {
		return strings.HasPrefix(p.Text, "rule apart has no effect: ")
	}) {
		t.Errorf("%q", st.Problems)
	}
	all, err := n.Member.Backend.Rules.Rules(t.Context())
	testutil.Must(t, err)
	if all.Dropped["apart"] == "" || all.Dropped["together"] == "" {
		t.Errorf("%q", all.Dropped)
	}
	testutil.Must(t, n.Member.Backend.Rules.RemoveRule(t.Context(), "apart"))
}

func TestLegacyHAGroupsAreListedAndTreatedAsRules(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	n.Put("config/ha/groups.cfg", "group: fast\n\tnodes n1:2,n2\n\trestricted 1\n")
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n\tgroup fast\n")
	all, err := n.Member.Backend.Rules.Groups(t.Context())
	testutil.Must(t, err)
	if len(all.List) != 1 || all.List[0].ID != "fast" || all.List[0].Values["nodes"] != "n1:2,n2" {
		t.Errorf("%+v", all)
	}
	err = n.Member.Backend.Rules.AddRule(t.Context(), api.Section{
		Type: "node-affinity", ID: "second", Values: set("resources", "vm:100", "nodes", "n3").Set,
	})
	wantInvalid(t, err, "rule", 0, "ha-group-fast", "second")
}

func TestInvalidHAFileIsReportedAndNotOverwritten(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	files := map[string]string{
		state.HAResourcesKey: "vm: 100\n\tstate perhaps\n",
		state.HARulesKey:     "node-affinity: near\n\tresources vm:100\n\tnodes N9\n",
		state.FenceCfgKey:    "ipmi: bmc\n\tnode n2\n\taddress a b\n",
		state.DatacenterKey:  "ha: shutdown_policy=never\n",
	}
	for key, text := range files {
		n.Put(key, text)
	}
	b := n.Member.Backend
	for key, err := range map[string]error{
		state.HAResourcesKey: b.HA.HASet(t.Context(), "vm:100", set("comment", "x")),
		state.HARulesKey:     b.Rules.RemoveRule(t.Context(), "near"),
		state.FenceCfgKey:    b.Fencing.RemoveFenceMethod(t.Context(), "bmc"),
	} {
		line := map[bool]int{true: 2, false: 3}[key == state.HAResourcesKey]
		wantInvalid(t, err, strings.TrimPrefix(key, "config/"), line, "fix this error before making other changes")
	}
	for key, text := range files {
		if n.Get(key) != text {
			t.Errorf("%s was overwritten", key)
		}
	}
	st, err := b.HA.HAStatus(t.Context())
	testutil.Must(t, err)
	for _, want := range []string{
		"ha/resources.cfg: line 2: state", "ha/rules.cfg: line 3: nodes", "ha/fence.cfg: line 3: address",
		"datacenter.cfg: line 1: ",
	} {
		if !slices.ContainsFunc(st.Problems, func(p doctor.Issue) bool { return strings.HasPrefix(p.Text, want) }) {
			t.Errorf("no problem begins with %q: %q", want, st.Problems)
		}
	}
	if st.Tolerance != nil {
		t.Errorf("the HA-managed guests are unknown, but the status has %+v", st.Tolerance)
	}
	// An invalid datacenter.cfg can be fixed through the same API.
	testutil.Must(t, b.Options.SetOptions(t.Context(), set("ha", "shutdown_policy=freeze")))
}

func TestOptionsThatHaveNoEffectAreRefusedByName(t *testing.T) {
	n := agenttest.NewAPINode(t)
	n.Put(state.DatacenterKey, "# ours\nkeyboard: de\nha: shutdown_policy=freeze\n")
	o := n.Member.Backend.Options
	testutil.Must(t,
		o.SetOptions(t.Context(), set("failures-to-tolerate", "1,policy=warn", "ha", "shutdown_policy=migrate")))
	if got := n.Get(state.DatacenterKey); got != "# ours\nkeyboard: de\nha: shutdown_policy=migrate\n"+
		"failures-to-tolerate: 1,policy=warn\n" {
		t.Error(got)
	}
	before := n.Get(state.DatacenterKey)
	wantInvalid(t, o.SetOptions(t.Context(), set("language", "fr")), "language", 0, "no effect", "browser's language")
	wantInvalid(t, o.SetOptions(t.Context(), set("tag-style", "shape=full")), "tag-style", 0, "no effect")
	wantInvalid(t, o.SetOptions(t.Context(), api.Edit{Delete: []string{"colour"}}), "delete", 0, "unknown setting")
	n.Put(state.DatacenterKey, before+"language: de\ncolour: red\n")
	testutil.Must(t, o.SetOptions(t.Context(), api.Edit{Delete: []string{"language", "colour"}}))
	for key, value := range map[string]string{
		"ha": "shutdown_policy=explode", "crs": "ha=random", "failures-to-tolerate": "many",
	} {
		var inv *model.InvalidError
		if err := o.SetOptions(t.Context(), set(key, value)); !errors.As(err, &inv) || inv.Param != key ||
			inv.Line != 0 {
			t.Errorf("%s: %v", key, err)
		}
	}
	wantInvalid(t, o.SetOptions(t.Context(), set("ha", "")), "ha", 0, "a single non-empty line")
	if got := n.Get(state.DatacenterKey); got != before {
		t.Errorf("a refusal changed the file:\n%s", got)
	}
}

func TestFailureToleranceIsLimitedByQuorum(t *testing.T) {
	for _, tt := range []struct {
		votes []int
		limit int
	}{
		{[]int{1}, 0},
		{[]int{1, 1}, 0},
		{[]int{1, 1, 1}, 1},
		{[]int{1, 1, 1, 1}, 1},
		{[]int{1, 1, 1, 1, 1}, 2},
		{[]int{1, 3, 1, 1, 1}, 1},
	} {
		var nodes []model.Node
		for _, v := range tt.votes {
			nodes = append(nodes, model.Node{Votes: v})
		}
		if err := haadmin.CheckTolerance(nodes, tt.limit); err != nil {
			t.Errorf("%v: %v", tt.votes, err)
		}
		wantInvalid(t, haadmin.CheckTolerance(nodes, tt.limit+1), "failures-to-tolerate", 0,
			fmt.Sprintf("use at most %d", tt.limit))
	}
	n := agenttest.NewAPINode(t)
	n.Put(state.DatacenterKey, "failures-to-tolerate: 9\n") // the cluster once had more nodes, or the file was imported
	wantInvalid(t, n.Member.Backend.Options.SetOptions(t.Context(), set("failures-to-tolerate", "9")),
		"failures-to-tolerate", 0, "loses quorum")
	testutil.Must(t, n.Member.Backend.Options.SetOptions(t.Context(), set("ha", "shutdown_policy=freeze")))
}

func TestCommandIsRecordedUnlessRulesForbidIt(t *testing.T) {
	n := agenttest.NewAPINode(t, 100, 101)
	c := n.Member.Backend.Services
	_, err := c.Move(t.Context(), "vm:100", "migrate", "n1")
	testutil.WantError(t, err, model.ErrBusy, "vm:100 cannot migrate to n1: the guest is on n1 already")
	_, err = c.Move(t.Context(), "vm:100", "migrate", "n9")
	if !errors.Is(err, model.ErrNotFound) {
		t.Error(err)
	}
	if n.Get(model.HACommandPrefix+"vm:100") != "" {
		t.Error("a refused command was written")
	}
	testutil.Must(t, c.StopService(t.Context(), "vm:100", 90*time.Second))
	if got := n.Get(model.HACommandPrefix + "vm:100"); got != `{"kind":"stop","timeout_seconds":90}` {
		t.Error(got)
	}
	if got := n.Get(state.HAResourcesKey); !strings.Contains(got, "vm: 100\n\tstate stopped\n") ||
		!strings.Contains(got, "vm: 101\n\tstate started\n") {
		t.Error(got)
	}
}

func TestMoveReportsWaitingForShutDownNode(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	p := func() ha.Assessment {
		return haadmin.NewServices(haadmin.ServicesDeps{
			Node: "n2", Params: n.Member.Manager.Params, View: n.Member.Manager.View,
		}).Assessment()
	}
	if reason := p().Frozen(100); reason != "" {
		t.Errorf("got %q", reason)
	}
	n.Put(model.LivePrefix+"n1",
		string(state.MustJSON(model.Live{BootID: "b-n1", Epoch: 1, Seq: 2, CleanShutdown: true})))
	n.Put(model.HANodePrefix+"n1", string(state.MustJSON(ha.NodeMode{Shutdown: ha.NodeReboot, BootID: "b-n1"})))
	n.Sync()
	if reason := p().Frozen(100); reason != "n1 is going down for reboot; its guests wait for it to return" {
		t.Errorf("got %q", reason)
	}
}

// The stop would take effect unexpectedly when HA is armed again.
func TestStopIsRefusedWhileDisarmed(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	before := n.Get(state.HAResourcesKey)
	testutil.Must(t, n.Member.Backend.Nodes.Disarm(t.Context(), api.HADisarm{Mode: "freeze", For: time.Minute}))
	n.Sync()
	if err := n.Member.Backend.Services.StopService(t.Context(), "vm:100", 0); !errors.Is(err, model.ErrBusy) {
		t.Errorf("got %v", err)
	}
	if n.Get(state.HAResourcesKey) != before || n.Get(model.HACommandPrefix+"vm:100") != "" {
		t.Error("something was written")
	}
}

// With freeze, no request changes a guest. With ignore, users control the guests.
func TestAFrozenGuestIsNeitherStartedStoppedNorMoved(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	agenttest.ExitingQEMU(t)
	n.Put(model.GuestConfigKey("n1", 300), "memory: 16\n") // not an HA resource
	ctx, g, c, power := t.Context(), n.Member.Backend.Guests, n.Member.Backend.Nodes, n.Member.Backend.Power
	commands := map[string]func(model.VMID) error{
		"start": func(id model.VMID) error { _, err := power.Start(ctx, id, api.PowerRequest{}); return err },
		"stop":  func(id model.VMID) error { _, err := power.Stop(ctx, id, api.PowerRequest{}); return err },
		"shutdown": func(id model.VMID) error {
			_, err := power.Shutdown(ctx, id, api.PowerRequest{Timeout: time.Second})
			return err
		},
		"migrate": func(id model.VMID) error {
			_, err := g.Migrate(ctx, id, api.MigrateRequest{Target: "n9"})
			return err
		},
	}
	frozen := func(id model.VMID) (held []string) {
		n.Sync()
		for name, call := range commands {
			if err := call(id); err != nil && strings.Contains(err.Error(), "cannot change the state of") {
				held = append(held, name)
			}
		}
		n.WaitForTasks()
		slices.Sort(held)
		return held
	}
	all := []string{"migrate", "shutdown", "start", "stop"}
	for _, s := range []struct {
		name string
		do   func() error
		want []string
	}{
		{"the cluster is frozen", func() error { return c.Disarm(ctx, api.HADisarm{Mode: "freeze"}) }, all},
		{"its node is to be ignored, and the cluster is frozen", func() error {
			return c.Disarm(ctx, api.HADisarm{Mode: "ignore", Node: "n1"})
		}, all},
		{"its node is ignored", func() error { return c.Arm(ctx, "") }, nil},
		{"its node is frozen", func() error { return c.Disarm(ctx, api.HADisarm{Mode: "freeze", Node: "n1"}) }, all},
		{"another node is frozen", func() error {
			return errors.Join(c.Arm(ctx, "n1"), c.Disarm(ctx, api.HADisarm{Mode: "freeze", Node: "n2"}))
		}, nil},
		{"the cluster is ignored", func() error { return c.Disarm(ctx, api.HADisarm{Mode: "ignore"}) }, nil},
	} {
		n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n")
		testutil.Must(t, s.do())
		if diff := cmp.Diff(s.want, frozen(100)); diff != "" {
			t.Errorf("%s: %s", s.name, diff)
		}
		if held := frozen(300); held != nil {
			t.Errorf("%s: a guest that is not an HA resource: %v", s.name, held)
		}
	}
	n.Put(model.HAModeKey, `{"disarm":"freeze","since":1767323045,"until":4102444800}`)
	_, err := power.Start(ctx, 100, api.PowerRequest{})
	testutil.WantError(t, err, model.ErrBusy, "cannot change the state of vm:100: HA is disarmed (freeze) since "+
		"2026-01-02 03:04:05 UTC until 2100-01-01 00:00:00 UTC; run `sauh ha arm` to rearm it, "+
		"or `sauh ha disarm --mode ignore` to start, stop and migrate guests manually")
	n.Put(model.HAModeKey, "{}")
	n.Put(model.HARequestPrefix+"n1", `{"disarm":"freeze"}`)
	_, err = power.Start(ctx, 100, api.PowerRequest{})
	testutil.WantError(t, err, model.ErrBusy, "cannot change the state of vm:100: HA is disarmed (freeze); "+
		"run `sauh ha arm --node n1` to rearm it, or `sauh ha disarm --mode ignore --node n1` to start, "+
		"stop and migrate guests manually")
}

// The requested state and the stop timeout are written atomically.
func TestAStopIsOneTransactionAndRepeatedAfterAConflict(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	first := true
	n.Store.OnTxn(func(tx store.Txn) error {
		if first && len(tx.Then) == 2 {
			first = false
			agenttest.PutKey(t, n.Other, state.HAResourcesKey, "vm: 100\n\tstate started\n\tcomment theirs\n")
		}
		return nil
	})
	testutil.Must(t, n.Member.Backend.Services.StopService(t.Context(), "vm:100", 0))
	if got := n.Get(state.HAResourcesKey); got != "vm: 100\n\tstate stopped\n\tcomment theirs\n" || first {
		t.Error(got)
	}
}

func TestEmptyNodeRequestIsDeleted(t *testing.T) {
	n := agenttest.NewAPINode(t)
	c, key := n.Member.Backend.Nodes, model.HARequestPrefix+"n2"
	testutil.Must(t, c.Maintenance(t.Context(), "n2", true))
	testutil.Must(t, c.Disarm(t.Context(), api.HADisarm{Mode: "ignore", Node: "n2"}))
	var got ha.NodeRequest
	testutil.Must(t, json.Unmarshal([]byte(n.Get(key)), &got))
	if ago := time.Now().Unix() - got.Since; ago < 0 || ago > 60 {
		t.Errorf("since %d", got.Since)
	}
	got.Since = 0
	if want := (ha.NodeRequest{Maintenance: true, Disarm: ha.DisarmIgnore}); got != want {
		t.Errorf("%+v", got)
	}
	n.Sync()
	st, err := n.Member.Backend.HA.HAStatus(t.Context())
	testutil.Must(t, err)
	if i := slices.IndexFunc(st.Nodes, func(s api.HANodeStatus) bool {
		return s.Node == "n2"
	}); st.Nodes[i].Mode != "maintenance" || st.Nodes[i].Disarm != "ignore" {
		t.Errorf("%+v", st.Nodes[i])
	}
	testutil.Must(t, c.Arm(t.Context(), "n2"))
	testutil.Must(t, c.Maintenance(t.Context(), "n2", false))
	if got := n.Get(key); got != "" {
		t.Errorf("%q is left", got)
	}
	wantInvalid(t, c.Disarm(t.Context(), api.HADisarm{Mode: "sleep"}), "mode", 0, "freeze or ignore")
}

func TestHACanBeDisarmedForALimitedTime(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	c, before := n.Member.Backend.Nodes, time.Now().Unix()
	testutil.Must(t, c.Disarm(t.Context(), api.HADisarm{Mode: "freeze", For: 10 * time.Minute}))
	n.Sync()
	st, err := n.Member.Backend.HA.HAStatus(t.Context())
	testutil.Must(t, err)
	if st.Disarm != "freeze" || st.Until < before+600 || st.Until > time.Now().Unix()+600 {
		t.Errorf("%s until %d", st.Disarm, st.Until)
	}
	plan, err := n.Member.Backend.HA.HAWhatIf(t.Context(), []string{"n1"})
	testutil.Must(t, err)
	if len(plan.Moves) != 0 || len(plan.Down) != 1 || plan.Down[0].Reason != "HA is disarmed on n1" {
		t.Errorf("%+v", plan)
	}
	testutil.Must(t, c.Arm(t.Context(), ""))
	if n.Get(model.HAModeKey) != "" {
		t.Error("the record is left")
	}
}

func TestLabelsArePartOfTheNodesRecord(t *testing.T) {
	n := agenttest.NewAPINode(t)
	rack, site, none := "r1", "north", ""
	testutil.Must(t, n.Member.Backend.Nodes.Label(t.Context(), "n2", &rack, &site))
	testutil.Must(t, n.Member.Backend.Nodes.Label(t.Context(), "n2", nil, &none))
	n.Sync()
	got, err := n.Member.Roster.Node("n2")
	testutil.Must(t, err)
	if got.Rack != "r1" || got.Site != "" || got.Votes != 1 {
		t.Errorf("%+v", got)
	}
	bad := "a b"
	wantInvalid(t, n.Member.Backend.Nodes.Label(t.Context(), "n2", &bad, nil), "rack", 0, "rack")
}

func TestFenceMethodsAreValidatedBeforeTheyAreSaved(t *testing.T) {
	n := agenttest.NewAPINode(t)
	f := n.Member.Backend.Fencing
	good := set("node", "n2", "address", "10.0.9.2", "user", "sauh", "password-file", "priv/fence/bmc")
	testutil.Must(t, f.SetFenceMethod(t.Context(), api.Section{Type: "ipmi", ID: "bmc"}, good, "hush"))
	before := n.Get(state.FenceCfgKey)
	n.Sync()
	wantInvalid(t,
		f.SetFenceMethod(t.Context(), api.Section{Type: "ipmi", ID: "two"}, set("node", "n2", "address", "a b"),
			""), "address", 0, "address")
	wantInvalid(t, f.SetFenceMethod(t.Context(), api.Section{ID: "bmc"}, set("node", "n9"), ""), "node", 0, "n9")
	wantInvalid(t, f.SetFenceMethod(t.Context(), api.Section{ID: "bmc"}, set("storages", "nas"), ""), "storages", 0,
		"not a valid option")
	wantInvalid(t, f.SetFenceMethod(t.Context(), api.Section{Type: "redfish", ID: "bmc"}, set("timeout", "5"), ""),
		"type",
		0, "ipmi")
	wantInvalid(t, f.SetFenceFile(t.Context(), "ipmi: bmc\n\tnode n2\n\taddress a b\n", ""), "address", 3, "address")
	wantInvalid(t, f.SetFenceFile(t.Context(), "\n\napc: pdu\n\tnode n2\n", ""), "type", 3, "apc",
		"use ipmi, redfish or ceph")
	wantInvalid(t, f.SetFenceFile(t.Context(), strings.ReplaceAll(before, "n2", "n9"), ""), "node", 3, "n9")
	if err := f.SetFenceMethod(t.Context(), api.Section{ID: "none"}, good, ""); !errors.Is(err, model.ErrNotFound) {
		t.Error(err)
	}
	if diff := cmp.Diff(before, n.Get(state.FenceCfgKey)); diff != "" {
		t.Errorf("a refusal changed the file: %s", diff)
	}
	if n.Get("config/priv/fence/bmc") != "hush\n" {
		t.Error("the password was not stored with the method")
	}
	gone := set("password-file", "priv/fence/gone")
	wantInvalid(t, f.SetFenceMethod(t.Context(), api.Section{ID: "bmc"}, gone, ""), "password-file", 0,
		"priv/fence/gone does not exist")
	wantInvalid(t, f.SetFenceMethod(t.Context(), api.Section{ID: "bmc"}, set("address", "a b"), "other"), "address", 0)
	wantInvalid(t, f.SetFenceMethod(t.Context(), api.Section{ID: "bmc"}, set("timeout", "20"), "a\nb"), "secret", 0)
	if diff := cmp.Diff(before, n.Get(state.FenceCfgKey)); diff != "" || n.Get("config/priv/fence/bmc") != "hush\n" {
		t.Errorf("a refusal changed the file or the password: %s", diff)
	}
	testutil.Must(t, f.SetFenceSecret(t.Context(), "bmc", "hush\n"))
	if n.Get("config/priv/fence/bmc") != "hush\n" {
		t.Error("the password is missing")
	}
	wantInvalid(t, f.SetFenceSecret(t.Context(), "../sauh-ca.key", "x"), "name", 0)
	wantInvalid(t, f.SetFenceSecret(t.Context(), "bmc", "a\nb"), "secret", 0)
	testutil.Must(t, f.SetFenceSecret(t.Context(), "bmc", ""))
	if n.Get("config/priv/fence/bmc") != "" {
		t.Error("the password still exists")
	}
	refused := f.SetFenceMethod(t.Context(), api.Section{Type: "ceph", ID: "blocklist"},
		api.Edit{Set: map[string]string{"storages": "nas"}}, "")
	wantInvalid(t, refused, "storages", 0, "it has no effect")
	refused = f.SetFenceMethod(t.Context(), api.Section{Type: "ceph", ID: "blocklist"}, set("storages", "nas,fast"), "")
	wantInvalid(t, refused, "storages", 0, `storage "fast" does not exist in storage.cfg; available storages: nas`)
	wantInvalid(t, f.SetFenceFile(t.Context(), "ceph: blocklist\n\tstorages nas,fast\n", ""), "storages", 2,
		`storage "fast" does not exist`)
	n.Sync()
	all, err := f.FenceMethods(t.Context())
	testutil.Must(t, err)
	if len(all) != 1 || all[0].Method != "ipmi: bmc" || all[0].Node != "n2" || all[0].Grade == "" {
		t.Errorf("%+v", all)
	}
}

func TestFenceMethodAndPasswordAreSavedAtomically(t *testing.T) {
	n := agenttest.NewAPINode(t)
	f, line := n.Member.Backend.Fencing, set("node", "n2", "address", "10.0.9.2", "user", "sauh")
	var writes [][]string
	n.Store.OnTxn(func(tx store.Txn) error {
		var keys []string
		for _, op := range tx.Then {
			keys = append(keys, op.Key)
		}
		writes = append(writes, keys)
		return nil
	})
	two := api.Section{Type: "ipmi", ID: "two"}
	testutil.Must(t, f.SetFenceMethod(t.Context(), two, line, "hush"))
	if diff := cmp.Diff([][]string{{state.FenceCfgKey, haadmin.FenceSecretKey + "two"}}, writes); diff != "" {
		t.Error(diff)
	}
	before := n.Get(state.FenceCfgKey)
	if n.Get(haadmin.FenceSecretKey+"two") != "hush\n" || !strings.Contains(before, "password-file priv/fence/two\n") {
		t.Errorf("the file is\n%s", before)
	}
	// After a refusal, both are unchanged.
	wantInvalid(t, f.SetFenceMethod(t.Context(), two, set("timeout", "20"), "a\nb"), "secret", 0)
	wantInvalid(t, f.SetFenceMethod(t.Context(), two, set("timeout", "20"), "\n"), "secret", 0)
	wantInvalid(t, f.SetFenceMethod(t.Context(), two, set("address", "a b"), "new"), "address", 0, "address")
	wantInvalid(t, f.SetFenceMethod(t.Context(), two, set("password-file", "priv/fence/other"), "new"), "password-file",
		0)
	if n.Get(state.FenceCfgKey) != before || n.Get(haadmin.FenceSecretKey+"two") != "hush\n" || len(writes) != 1 {
		t.Errorf("after refusals: %v, the file is\n%s", writes, n.Get(state.FenceCfgKey))
	}
}

func TestWhatIfListsUnrecoverableGuests(t *testing.T) {
	n := agenttest.NewAPINode(t, 100, 101, 102)
	n.Put(model.GuestConfigKey("n1", 103), "memory: 512\n")
	// The protection record says which node may run an HA-managed guest.
	n.Put(model.ProtectedPrefix+"100", `{"node":"n1"}`)
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n\nvm: 101\n\tstate disabled\n\nvm: 102\n\tstate started\n")
	n.Put(model.HAStatusPrefix+"vm:102",
		string(state.MustJSON(ha.Status{State: ha.StatusError, Node: "n1", Reason: "it does not start"})))
	plan, err := n.Member.Backend.HA.HAWhatIf(t.Context(), []string{"n1"})
	testutil.Must(t, err)
	if len(plan.Moves) != 1 || plan.Moves[0].SID != "vm:100" || plan.Moves[0].To != "n2" || !plan.Quorate {
		t.Errorf("%+v", plan)
	}
	got := map[string]string{}
	for _, d := range plan.Down {
		got[d.SID] = d.Reason
	}
	want := map[string]string{
		"vm:101": "its requested state is not started (disabled)", "vm:102": "it is in error state: it does not start",
		"vm:103": "it is not an HA resource and stays on n1",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	if plan, err = n.Member.Backend.HA.HAWhatIf(t.Context(), []string{"n1", "n1"}); err != nil ||
		!slices.Equal(plan.Lost, []string{"n1"}) || !plan.Quorate {
		t.Errorf("a node listed twice must count once: %+v, %v", plan, err)
	}
	if plan, err = n.Member.Backend.HA.HAWhatIf(t.Context(), []string{"n1", "n2"}); err != nil || plan.Quorate {
		t.Errorf("two of three: %+v, %v", plan, err)
	}
	_, err = n.Member.Backend.HA.HAWhatIf(t.Context(), nil)
	wantInvalid(t, err, "nodes", 0)
}

func TestExplainListsRulesDecisionsAndEveryNode(t *testing.T) {
	n := agenttest.NewAPINode(t, 100, 101)
	n.Put(state.HARulesKey, "node-affinity: near\n\tresources vm:100\n\tnodes n1:2,n2\n\tstrict 1\n\n"+
		"resource-affinity: racks\n\tresources vm:100,vm:101\n\taffinity negative\n\tdomain rack\n\tstrict 0\n"+
		"\tweight 7\n")
	n.Put(model.HAStatusPrefix+"vm:100", string(state.MustJSON(ha.Status{
		State: ha.StatusMigrate, Node: "n1", Target: "n2", Reason: "n1 is in maintenance", Since: 5,
		Log: []ha.Decision{
			{Unix: 5, By: "n3", State: ha.StatusMigrate, Node: "n1", Target: "n2", Reason: "n1 is in maintenance"},
		},
	})))
	n.Put(model.ProtectedPrefix+"100", `{"node":"n1"}`)
	n.Put(model.HACommandPrefix+"vm:100", `{"kind":"relocate","target":"n3"}`)
	e, err := n.Member.Backend.HA.HAExplain(t.Context(), "vm:100")
	testutil.Must(t, err)
	if e.Status != "migrate" || e.Target != "n2" || !e.Protected || e.Command != "relocate to n3" || len(e.Log) != 1 ||
		len(e.Nodes) != 3 {
		t.Errorf("%+v", e)
	}
	want := []string{
		"near: vm:100 must run on n1 (priority 2), n2", "racks: vm:100, vm:101 should not share a rack (weight 7)",
	}
	if diff := cmp.Diff(want, e.Rules); diff != "" {
		t.Error(diff)
	}
}

func TestAMajorityLimitsHowManyNodesMayFail(t *testing.T) {
	n := agenttest.NewAPINode(t)
	st, err := n.Member.Backend.HA.HAStatus(t.Context())
	testutil.Must(t, err)
	// There is nothing to place, and one of three members may fail.
	if tol := st.Tolerance; tol == nil || tol.Nodes != 1 || !tol.Exact || !tol.Quorum {
		t.Errorf("%+v", tol)
	}
}

func TestWithoutAQuorumNothingIsChangedAndTheStatusIsShown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := agenttest.NewAPINode(t, 100)
		n.Store.SetQuorate(false)
		b := n.Member.Backend
		for what, err := range map[string]error{
			"set":         b.HA.HASet(t.Context(), "vm:100", set("comment", "x")),
			"stop":        b.Services.StopService(t.Context(), "vm:100", 0),
			"maintenance": b.Nodes.Maintenance(t.Context(), "n2", true),
			"fence":       b.Fencing.SetFenceFile(t.Context(), "", ""),
			"options":     b.Options.SetOptions(t.Context(), set("ha", "shutdown_policy=freeze")),
		} {
			if !errors.Is(err, model.ErrNoQuorum) {
				t.Errorf("%s: %v", what, err)
			}
		}
		if st, err := b.HA.HAStatus(t.Context()); err != nil || st.Quorate || len(st.Services) != 1 {
			t.Errorf("%+v, %v", st, err)
		}
	})
}

func TestRemovingAMethodDeletesItsPasswordUnlessAnotherOneUsesIt(t *testing.T) {
	n, _, _ := agenttest.NewFencingNode(t)
	_, shared := n.StartBMC("n2-bmc", &agenttest.Machine{SystemUUID: agenttest.N2UUID}, "")
	n.Put(state.FenceCfgKey,
		n.Get(state.FenceCfgKey)+"\n"+strings.Replace(shared, "redfish: n2-bmc", "redfish: n2-pdu", 1))
	f := n.Member.Backend.Fencing
	testutil.Must(t, f.RemoveFenceMethod(t.Context(), "n2-pdu"))
	if n.Get("config/priv/fence/n2-bmc") == "" {
		t.Error("the password of the other method is gone")
	}
	n.Sync()
	testutil.Must(t, f.RemoveFenceMethod(t.Context(), "n2-bmc"))
	if n.Get("config/priv/fence/n2-bmc") != "" {
		t.Error("the password still exists")
	}
}

// observerStub is an alias for embedding: under its own name, the field would collide with the method LastSeen.
type observerStub = agenttest.LastSeen

// recentlyFenced was last seen a minute ago, and fenced a second ago.
type recentlyFenced struct{ observerStub }

func (recentlyFenced) Renewed(string) (time.Duration, bool) {
	return sys.BootTime() - time.Minute, true
}

func (f *recentlyFenced) LastSeen(node string) (time.Duration, bool) { return f.Renewed(node) }

func TestLastSeenOfFencedNodePrecedesFencing(t *testing.T) {
	n2 := &recentlyFenced{
		agenttest.LastSeen{Result: lease.Verdict{Live: model.Live{Fenced: true}}, Unresponsive: time.Second},
	}
	if s := haadmin.NodeState(n2, "n2"); s.State != "fenced" || s.SilenceMS < time.Minute.Milliseconds() {
		t.Errorf("%+v", s)
	}
}

func TestStatusWithoutQuorumListsVotersAndUnseenNodes(t *testing.T) {
	n := agenttest.NewNode(t)
	for _, other := range []model.Node{
		{Name: "n2", ID: 2, Votes: 1}, {Name: "n3", ID: 3, Votes: 1, Witness: true}, {Name: "n4", ID: 4, Lost: true},
	} {
		n.Put(model.NodePrefix+other.Name, string(state.MustJSON(other)))
	}
	n.Store.SetQuorate(false)
	st := testutil.Value(n.Member.Backend.HA.HAStatus(t.Context()))(t)
	if diff := cmp.Diff(map[string]bool{"n1": true, "n2": false, "n3": false}, st.Voters); diff != "" {
		t.Error(diff)
	}
	if len(st.Nodes) != 3 || !st.Nodes[1].Unseen || st.Nodes[1].MustJoin || !st.Nodes[2].MustJoin {
		t.Errorf("%+v", st.Nodes)
	}
}
