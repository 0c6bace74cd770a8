package agent

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	corefence "sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rules"
	"sauh.dev/sauh/internal/vm/qemu"
)

// clusterRecords is what both HA views read of the store.
type clusterRecords struct {
	storages  []pveconf.Storage
	states    map[model.VMID]pveconf.HAState
	config    map[model.VMID]ha.Resource
	protected map[model.VMID]ha.Protected
	intents   map[model.VMID]ha.Intent
	statuses  map[model.VMID]ha.StatusRecord
	commands  map[model.VMID]ha.CommandRecord
	policy    ha.Policy
	rules     *rules.Set
	mode      ha.Mode
	live      map[string]mirror.Record[model.Live]
	nodes     map[string]mirror.Record[model.Node]
	requests  map[string]mirror.Record[ha.NodeRequest]
	modes     map[string]mirror.Record[ha.NodeMode]
	health    map[string]mirror.Record[ha.NodeHealth]
	unix      int64
}

// readCluster reads them; with an error nothing may be decided: without one of these records guests would look unprotected,
// tied to their node, not under way, or armed where a person has disarmed them.
func readCluster(s mirror.Snapshot, book *rulebook) (clusterRecords, error) {
	storages, err1 := inForce(s, storageCfgKey, pveconf.ParseStorages)
	resources, err2 := inForce(s, haResourcesKey, pveconf.ParseHAResources)
	c := clusterRecords{
		storages: storages.Value, states: statesOf(resources.Value), config: configOf(resources.Value),
		statuses: statusesIn(s), commands: commandsIn(s), unix: time.Now().Unix(),
	}
	var err3, err4, err5, err6, err7, err8, err9 error
	c.protected, err3 = protectedIn(s)
	c.intents, err4 = intentsIn(s)
	c.live, err5 = mirror.List[model.Live](s, model.LivePrefix)
	c.nodes, err6 = mirror.List[model.Node](s, model.NodePrefix)
	c.requests, err7 = mirror.List[ha.NodeRequest](s, model.HARequestPrefix)
	c.modes, err8 = mirror.List[ha.NodeMode](s, model.HANodePrefix)
	mode, err9 := mirror.Get[ha.Mode](s, model.HAModeKey)
	c.mode = mode.Value
	c.health, _ = mirror.List[ha.NodeHealth](s, model.HAHealthPrefix) // what cannot be read has lost nothing
	var err10 error
	c.policy, c.rules, err10 = book.read(s, resources.Value, c.nodes)
	return c, errors.Join(err1, err2, err3, err4, err5, err6, err7, err8, err9, err10)
}

// configOf is what ha/resources.cfg says of each resource beyond its requested state.
func configOf(all []pveconf.HAResource) map[model.VMID]ha.Resource {
	out := map[model.VMID]ha.Resource{}
	for _, r := range all {
		if r.Unsupported != "" || r.State == pveconf.HAIgnored {
			continue
		}
		c := ha.Resource{
			MaxRestart: r.MaxRestart, MaxRelocate: r.MaxRelocate, NoFailback: !r.Failback, NoRebalance: !r.AutoRebalance, Order: r.Order,
		}
		for _, a := range r.After {
			c.After = append(c.After, ha.Dependency{VMID: a.VMID, Answers: a.Answers, Delay: a.Delay})
		}
		for _, w := range r.ResetOn {
			c.ResetOn = append(c.ResetOn, ha.Sickness(w))
		}
		out[r.VMID] = c
	}
	return out
}

// sharedOn lists the storages on which node finds other nodes' volumes.
func sharedOn(all []pveconf.Storage, node string) []string {
	var out []string
	for _, s := range all {
		if s.Shared && !s.Disable && s.Unsupported == "" && s.OnNode(node) {
			out = append(out, s.ID)
		}
	}
	return out
}

// haGuests lists the guests' files as core/ha sees them; node "" means all.
func haGuests(s mirror.Snapshot, c clusterRecords, node string) []ha.Guest {
	noLive := map[string]string{}
	for name, n := range c.nodes {
		if n.Value.Accel == "" || n.Value.QEMU == "" {
			continue
		}
		if err := qemu.SupportsMigration(n.Value.Accel, n.Value.QEMU); err != nil {
			noLive[name] = err.Error()
		}
	}
	var out []ha.Guest
	for _, f := range guestFilesIn(s) {
		if node != "" && f.node != node {
			continue
		}
		names, _ := volumesOf(needed(f.conf.Disks(), c.storages), c.storages)
		_, local := volumesOf(needed(withWaiting(f.conf), c.storages), c.storages)
		live := noLive[f.node]
		if keptTPM(f.conf) {
			live = noLiveTPM
		}
		onRBD := corefence.AllOn(storagesOnRBD(c.storages), disksToFence(f.conf, c.storages))
		g := ha.Guest{
			VMID: f.id, Node: f.node, Revision: f.revision, MemoryMiB: f.conf.MemoryMiB(), CPUs: f.conf.Cores() * f.conf.Sockets(),
			Storages: names, Local: local, Lock: f.conf.Lock(), RBD: onRBD, NoLive: live,
			Idle: f.conf.Template(),
		}
		if _, managed := c.states[f.id]; managed && local != "" {
			addCopies(s, c, f.conf, &g)
		}
		out = append(out, g)
	}
	return out
}

// addCopies says what other nodes have of a guest's disks that only its own has.
func addCopies(s mirror.Snapshot, c clusterRecords, conf *pveconf.Guest, g *ha.Guest) {
	own := onlyThere(conf, c.storages)
	if len(own) == 0 {
		return
	}
	var r ha.Replicas
	all, _ := copiesOf(s, g.VMID, g.Node, own, time.Unix(c.unix, 0))
	for _, w := range all {
		switch {
		case w.Bound == 0 || w.Job.Disable:
			continue // nothing may be lost without a person's word, or it is not kept up to date any more
		case w.Lost <= w.Bound:
			r.Copies = append(r.Copies, *w.copy())
		default:
			r.Why = fmt.Sprintf("the copies on %s lack the last %v, and %v may be lost", w.Job.Target, w.Lost.Round(time.Second), w.Bound.Round(time.Second))
		}
		g.Replicas = &r
	}
	r.Shared = slices.DeleteFunc(slices.Clone(g.Storages), func(name string) bool {
		return slices.ContainsFunc(c.storages, func(s pveconf.Storage) bool { return s.ID == name && !s.Shared })
	})
}
