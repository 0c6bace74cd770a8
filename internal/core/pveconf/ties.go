package pveconf

import (
	"slices"
	"strings"
)

// Move is a bit set of the ways in which a guest can get to another node.
type Move int

// The moves.
const (
	// Recovery is HA's restart of a guest whose node has failed. It relies on the failed node having frozen the guest,
	// after which the guest must write nothing.
	Recovery Move = 1 << iota
	// Migration is an offline migration, or one that restarts the guest.
	Migration
	LiveMigration
)

// Tie is a setting that ties a guest to its node, such as a passed-through device. Storage volumes are not ties:
// whether a volume is available elsewhere depends on its storage, not on the guest.
type Tie struct {
	// Path is the node's file, directory or device, if the setting names one.
	Key, Path string
	// Why is a clause for messages.
	Why      string
	prevents Move
}

// Ties lists the settings, current or pending, that prevent a move. Each key appears once.
func (g *Guest) Ties(m Move) (ties []Tie) {
	all := g.ties()
	if next, err := g.Pending(); err == nil {
		all = append(all, next.Set.ties()...)
	}
	for _, t := range all {
		if t.prevents&m != 0 && !slices.ContainsFunc(ties, func(o Tie) bool { return o.Key == t.Key }) {
			ties = append(ties, t)
		}
	}
	return ties
}

// HostAccess says why HA must not recover the guest, whatever its storages and replicas. It is "" if HA may.
func (g *Guest) HostAccess() string {
	if ties := g.Ties(Recovery); len(ties) > 0 {
		return ties[0].Why
	}
	return ""
}

func (g *Guest) ties() (all []Tie) {
	if g.container {
		return g.Container().ties()
	}
	for _, d := range g.Disks() {
		if !strings.HasPrefix(d.Volume, "/") && d.Volume != "cdrom" {
			continue
		}
		t := Tie{d.Key, d.Volume, d.Key + " is the local file " + d.Volume, Migration | LiveMigration}
		if !d.CDROM && !d.Shared { // a failover from replicas ejects a CD and keeps a shared disk
			t.prevents |= Recovery
		}
		all = append(all, t)
	}
	for _, key := range g.Serials() {
		if path, _ := g.Get(key); path != "socket" {
			all = append(all, Tie{key, path, key + " is the node's device " + path, LiveMigration})
		}
	}
	return all
}

// ties returns the settings that tie the container to its node. All of them prevent its recovery by HA: a node that
// fences itself freezes the container's qemu-storage-daemon, which does not stop writes that bypass that daemon.
func (c Container) ties() (all []Tie) {
	for _, m := range c.Mounts {
		t := Tie{m.Key, m.Volume, m.Key + " mounts the node's path " + m.Volume, Recovery}
		if !m.Shared {
			t.prevents |= Migration | LiveMigration
		}
		if m.Bind() && !(m.Shared && m.ReadOnly) {
			all = append(all, t)
		}
	}
	for _, d := range c.Devices {
		all = append(all, Tie{d.Key, d.Path, d.Key + " is the node's device " + d.Path, Recovery})
	}
	if types := strings.Join(c.Features.Mount, ";"); types != "" {
		why := "the feature mount=" + types + " lets it mount file systems itself"
		all = append(all, Tie{"features", "", why, Recovery})
	}
	harmless := []string{
		"lxc.init.", "lxc.signal.", "lxc.environment", "lxc.prlimit.", "lxc.sysctl.", "lxc.uts.name", "lxc.idmap",
		"lxc.cap.drop", "lxc.log.",
	}
	for _, raw := range c.Raw {
		if !slices.ContainsFunc(harmless, func(prefix string) bool { return strings.HasPrefix(raw.Key, prefix) }) {
			all = append(all, Tie{raw.Key, "", "the raw key " + raw.Key + " can give it access to the node", Recovery})
		}
	}
	return all
}
