package ha

import (
	"fmt"
	"maps"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
)

// This file chooses another target when one has failed, and recognizes a target that a rule would undo.

// except returns the same placement without the nodes that have refused a guest.
func (p *placement) except(refused Refusals) *placement {
	if len(refused) == 0 {
		return p
	}
	q := *p
	q.excluded, q.avoid = maps.Clone(p.excluded), maps.Clone(p.avoid)
	for _, r := range refused {
		q.excluded[r.Node], q.avoid[r.Node] = r.Reason, r.Reason
	}
	return &q
}

// recoveryTarget places a failed node's guest, avoiding the nodes to which its recovery has failed. Once it has failed
// on every eligible node, they are retried in rotation.
func (d *decision) recoveryTarget(g Guest) (string, []place.Verdict) {
	for failed := d.tracker.failing[Recover{VMID: g.VMID}.Key()].targets; ; failed = failed[1:] {
		to, verdicts := d.placement().except(failed).choose(g, place.Request{Prefer: place.Best})
		if to != "" || len(failed) == 0 {
			return to, verdicts
		}
	}
}

// nextTarget returns the node to which placement would move a running guest, leaving out the nodes that have refused
// it, or "" if the guest would stay.
func (d *decision) nextTarget(g Guest, refused Refusals) string {
	p := d.placement().except(refused)
	r := p.request(g, place.Request{Prefer: place.Stay, Exclude: p.excluded})
	if needs := d.moveNeeds(&g); needs != nil {
		r.Storages = needs
	}
	if to, _ := p.planner.Choose(r); to != g.Node {
		return to
	}
	return ""
}

// whyRuleUndoesMove returns which node affinity rule would at once move a guest or one of its partners away from
// target, or "".
func (d *decision) whyRuleUndoesMove(g *Guest, target string, partners []string) string {
	for _, sid := range append([]string{g.SID()}, partners...) {
		o, of := d.placement().guests[sid], d.view.Rules.Of(sid)
		if o == nil || of == nil || of.Affinity == nil || d.view.Resources[o.VMID] != pveconf.HAStarted {
			continue
		}
		targetPriority, allowed := of.Affinity.Priority[target]
		moved := *o
		moved.Node = target
		nextNode := d.nextTarget(moved, d.view.Statuses[o.VMID].Refused)
		switch nextPriority, named := of.Affinity.Priority[nextNode]; {
		case !named || allowed && nextPriority <= targetPriority:
		case !allowed && of.Affinity.Strict:
			return fmt.Sprintf("HA rule '%s' does not allow %s on %s; add the node to the rule first",
				of.Affinity.Rule, sid, target)
		default:
			return fmt.Sprintf("HA rule '%s' prefers %s, so HA would move %s there at once; "+
				"run `sauh ha set %[3]s --failback=false` first, or change the rule", of.Affinity.Rule, nextNode, sid)
		}
	}
	return ""
}

// WhyHAReverts returns why HA would at once undo a user's migration of a guest to target, or "".
func (p Assessment) WhyHAReverts(id model.VMID, target string) string {
	g := p.guest(id)
	if g.VMID == 0 || !p.d.isHA(id) || p.Disarmed(id) || p.d.nodes[target] == nil {
		return ""
	}
	_, with := p.d.placement().planner.Check(g.SID(), target)
	return p.d.whyRuleUndoesMove(&g, target, with)
}
