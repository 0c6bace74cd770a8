package ha_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// The dialogue tests drive one state machine. They change the view, send events and compare the actions, written as
// lines such as
//
//	recover vm:100 n3→n1 [live 30 conf 100 prot 200 node 1]
//
// "trigger" is TriggerFence, "query" is QueryPower and "marker" is a fence marker, a file on shared storage that
// tells a node to fence itself. Reasons are omitted unless a test checks them.

// step is the Step method of either machine.
type step func(now time.Duration, ev ha.Event) []ha.Action

// dialogue is a conversation with one machine.
type dialogue struct {
	t    *testing.T
	now  time.Duration
	step step
	last []ha.Action // unanswered actions
}

// send sends ev and compares the actions.
func (d *dialogue) send(ev ha.Event, want ...string) {
	d.t.Helper()
	actions := d.step(d.now, ev)
	var got []string
	for _, a := range actions {
		got = append(got, line(a))
	}
	if diff := cmp.Diff(want, got); diff != "" {
		d.t.Fatalf("at %s, after %T: actions differ (-want +got):\n%s", d.now, ev, diff)
	}
	d.last = append(d.last, actions...)
}

// take removes and returns the issued action whose line begins with prefix.
func (d *dialogue) take(prefix string) ha.Action {
	d.t.Helper()
	for i, a := range d.last {
		if strings.HasPrefix(line(a), prefix) {
			d.last = slices.Delete(d.last, i, i+1)
			return a
		}
	}
	d.t.Fatalf("at %s: no action %q was issued", d.now, prefix)
	return nil
}

func (d *dialogue) done(prefix string, revision int64, want ...string) {
	d.t.Helper()
	d.send(ha.ActionDone{Action: d.take(prefix), Revision: revision}, want...)
}

func (d *dialogue) failed(prefix string, kind ha.FailKind, reason string, want ...string) {
	d.t.Helper()
	d.send(ha.ActionFailed{Action: d.take(prefix), Kind: kind, Reason: reason}, want...)
}

// reason compares the Why of an issued action.
func (d *dialogue) reason(prefix, want string) {
	d.t.Helper()
	for _, a := range d.last {
		if strings.HasPrefix(line(a), prefix) {
			if diff := cmp.Diff(want, a.Why()); diff != "" {
				d.t.Errorf("reason of %q differs (-want +got):\n%s", prefix, diff)
			}
			return
		}
	}
	d.t.Errorf("no action %q was issued", prefix)
}

// line formats an action without its reason.
func line(a ha.Action) string {
	switch a := a.(type) {
	case ha.TakeManager:
		return fmt.Sprintf("take manager as %s term %d [manager %d]", a.Manager.Node, a.Manager.Term, a.IfRevision)
	case ha.FenceNode:
		// The epoch is a counter that rises each time the node is fenced.
		return fmt.Sprintf("fence %s epoch %d by %s [live %d]", a.Node, a.NewLive.Epoch, a.NewLive.By, a.LiveRevision)
	case ha.Recover:
		return fmt.Sprintf("recover %s %s→%s [live %d conf %d prot %d node %d]",
			a.VMID.SID(), a.From, a.To, a.LiveRevision, a.ConfigRevision, a.ProtectedRevision, a.ToRevision)
	case ha.ClearIntent:
		return fmt.Sprintf("clear intent %s [intent %d]", a.VMID.SID(), a.Revision)
	case ha.SetStatus:
		return fmt.Sprintf("status %s %s on %s", a.VMID.SID(), a.Status.State, a.Status.Node)
	case ha.RegisterGuest:
		return fmt.Sprintf("register %s [prot %d conf %d] written %v", a.VMID.SID(), a.Revision, a.ConfigRevision,
			a.Written)
	case ha.ReleaseGuest:
		return fmt.Sprintf("release %s [prot %d]", a.VMID.SID(), a.Revision)
	case ha.Start:
		return strings.TrimSpace(fmt.Sprintf("start %s attempt %d %s",
			a.VMID.SID(), a.Attempt, formatMarkers(a.FenceMarkers)))
	case ha.Stop:
		return "stop " + a.VMID.SID()
	case ha.Discard:
		return fmt.Sprintf("discard %s incoming %v", a.VMID.SID(), a.Incoming)
	case ha.QueryPower:
		return "query " + a.Node + " " + a.Method
	case ha.TriggerFence:
		return "trigger " + a.Node + " " + a.Method
	case ha.DropCommand:
		return fmt.Sprintf("refuse command %s [command %d]", a.VMID.SID(), a.Revision)
	case ha.Migrate:
		return fmt.Sprintf("migrate %s to %s", a.VMID.SID(), a.Target)
	case ha.Handover:
		return fmt.Sprintf("hand over %s to %s", a.VMID.SID(), a.To)
	case ha.Wake:
		return "wake " + a.At.String()
	default:
		return fmt.Sprintf("%#v", a)
	}
}

func formatMarkers(ps []ha.FenceMarker) string {
	var out []string
	for _, p := range ps {
		out = append(out, fmt.Sprintf("marker %s:%d", p.Node, p.Epoch))
	}
	return strings.Join(out, " ")
}

// managerDialogue drives n1's manager, which is the active one. There are three nodes with 16 GiB and the storage nas,
// and each renewed its lease half a second ago.
type managerDialogue struct {
	dialogue
	v ha.View
}

func newManagerDialogue(t *testing.T) *managerDialogue {
	m := ha.New("n1", ha.DefaultParams())
	d := &managerDialogue{v: ha.View{
		Revision: 1000, Quorate: true, LeaseValid: true,
		Manager: model.Manager{Node: "n1", Term: 1}, ManagerRevision: 5,
		Members: []ha.Member{member("n1", 1, 10), member("n2", 2, 20), member("n3", 3, 30)},
	}}
	d.v.Resources = map[model.VMID]pveconf.HAState{}
	d.v.Protected = map[model.VMID]ha.Protected{}
	d.v.Intents = map[model.VMID]ha.Intent{}
	d.v.Statuses = map[model.VMID]ha.StatusRecord{}
	d.dialogue = dialogue{t: t, step: func(now time.Duration, ev ha.Event) []ha.Action {
		var out []ha.Action
		m, out = m.Step(now, ev)
		return out
	}}
	return d
}

func member(name string, revision, liveRevision int64) ha.Member {
	return ha.Member{
		Name: name, Revision: revision, MemoryMiB: 16384, Storages: []string{"nas"},
		Live: model.Live{BootID: "boot-" + name, Epoch: 4, Seq: 7}, LiveRevision: liveRevision,
		SinceRenewal: 500 * time.Millisecond, Why: "lease is being renewed",
	}
}

// guest adds an HA resource with 2 GiB on nas, which is registered with the guard (the node's self-fencing daemon). Its
// configuration has revision id, and its protection record (the store's record of which node may run an HA-managed
// guest) revision id+100.
func (d *managerDialogue) guest(id model.VMID, node string, state pveconf.HAState) {
	d.v.Guests = append(d.v.Guests, ha.Guest{
		VMID: id, Node: node, Revision: int64(id), MemoryMiB: 2048, Storages: []string{"nas"},
	})
	d.v.Resources[id] = state
	d.v.Protected[id] = ha.Protected{Node: node, Revision: int64(id) + 100}
}

func (d *managerDialogue) member(name string) *ha.Member {
	i := slices.IndexFunc(d.v.Members, func(m ha.Member) bool { return m.Name == name })
	return &d.v.Members[i]
}

// unresponsive sets the time since a node's last renewal. From 11 s on, its guests may be taken over.
func (d *managerDialogue) unresponsive(name string, silence time.Duration) {
	m := d.member(name)
	m.SinceRenewal = silence
	m.TakeoverAllowed = silence >= 11*time.Second
	m.Why = fmt.Sprintf("%s is unresponsive", name)
	if m.TakeoverAllowed {
		m.Why = fmt.Sprintf("%s was unresponsive for a whole lease", name)
	}
}

// fenced shows a node as fenced at a revision.
func (d *managerDialogue) fenced(name string, revision int64) {
	m := d.member(name)
	m.Live.Epoch++
	m.Live.Fenced, m.Live.By, m.LiveRevision = true, "n1", revision
	d.v.Revision = max(d.v.Revision, revision)
}

// moved shows a completed recovery.
func (d *managerDialogue) moved(id model.VMID, to string, revision int64) {
	for i := range d.v.Guests {
		if d.v.Guests[i].VMID == id {
			d.v.Guests[i].Node, d.v.Guests[i].Revision = to, revision
		}
	}
	d.v.Protected[id] = ha.Protected{Node: to, Revision: revision}
	d.v.Revision = max(d.v.Revision, revision)
}

// view sends a copy of the view, so that later changes do not reach the machine.
func (d *managerDialogue) view(want ...string) {
	d.t.Helper()
	v := d.v
	v.Members = slices.Clone(v.Members)
	v.Guests = slices.Clone(v.Guests)
	v.Protected, v.Intents, v.Statuses = clone(v.Protected), clone(v.Intents), clone(v.Statuses)
	v.Resources = clone(v.Resources)
	d.send(v, want...)
}

func clone[K comparable, V any](m map[K]V) map[K]V {
	out := make(map[K]V, len(m))
	maps.Copy(out, m)
	return out
}
