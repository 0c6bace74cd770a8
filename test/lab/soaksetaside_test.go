//go:build lab

package labtest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// setAsideDisk is a disk that a failover to a scheduled replica has set aside. It has the only copy of the writes
// since the last sync, so it must stay unchanged, and the cluster must keep working around it.
type setAsideDisk struct{ node, volume, digest string }

var setAsideVolume = regexp.MustCompile(`tank:vm-(\d+)-lost-\d+-(\S+)`)

func (a setAsideDisk) remedy() string { return "storage free " + a.volume + " --node " + a.node }

// key is the disk's volumeKey.
func (a setAsideDisk) key() string {
	return volumeKey(a.node, "tank", strings.TrimPrefix(a.volume, "tank:"))
}

// needs reports whether a volumeKey is a snapshot of the disk, or one that the replica retains for it.
func (a setAsideDisk) needs(key string) bool {
	replica := volumeKey(a.node, "tank", setAsideVolume.ReplaceAllString(a.volume, "vm-$1-$2"))
	return strings.HasPrefix(key, a.key()+"@") || strings.HasPrefix(key, replica+"@aside:")
}

func (s *soak) digestOf(a setAsideDisk) string {
	return s.Shell(a.node, fmt.Sprintf("file=$(sauh pvesm path %s) && sha256sum <$file", a.volume))
}

// recordSetAsideDisks returns how many new set-aside disks the guest has. sauh doctor must report each.
func (s *soak) recordSetAsideDisks(g *soakGuest) int {
	before := len(s.setAside)
	for _, node := range s.names {
		content := s.Must(node, "storage content tank --node "+node).out
		for _, m := range setAsideVolume.FindAllStringSubmatch(content, -1) {
			a := setAsideDisk{node: node, volume: m[0]}
			known := slices.ContainsFunc(s.setAside, func(b setAsideDisk) bool { return a.key() == b.key() })
			if known || m[1] != g.id.String() {
				continue
			}
			if out := s.Sauh("n1", "doctor --json").out; !strings.Contains(out, a.remedy()) {
				s.t.Errorf("sauh doctor does not report %s on %s:\n%s", a.volume, node, out)
			}
			a.digest = s.digestOf(a)
			s.setAside = append(s.setAside, a)
			s.counts["disks set aside"]++
			s.t.Logf("%s: %s keeps %s", clock(), node, a.volume)
		}
	}
	return len(s.setAside) - before
}

// changedSetAsideDisks returns the set-aside disks whose content differs from when they were recorded.
func (s *soak) changedSetAsideDisks() []setAsideDisk {
	return slices.DeleteFunc(slices.Clone(s.setAside), func(a setAsideDisk) bool { return s.digestOf(a) == a.digest })
}

func (s *soak) mustKeepSetAsideDisks() {
	if changed := s.changedSetAsideDisks(); len(changed) > 0 {
		s.t.Fatalf("set-aside disks have changed: %v", changed)
	}
}

// freeSetAsideDisks ends the soak. Deleting a set-aside disk must not harm the others or leave anything behind.
func (s *soak) freeSetAsideDisks() {
	if len(s.setAside) == 0 {
		return
	}
	for ; len(s.setAside) > 0; s.setAside = s.setAside[1:] {
		s.mustKeepSetAsideDisks()
		s.Must("n1", s.setAside[0].remedy())
	}
	s.mustHaveNoLeftovers()
}

// failOver cuts the power of the guest's node until HA has recovered its guests, and returns that node.
func (s *soak) failOver(g *soakGuest) string {
	node := testutil.Value(g.Find())(s.t).Node
	s.PowerOff(node)
	s.await("the guest has failed over", func() error {
		rows, err := s.API(s.nodeAfter(node, 1)).Guests(s.ctx(attemptTimeout))
		if slices.ContainsFunc(rows, func(row model.Guest) bool { return row.Node == node }) {
			err = fmt.Errorf("%s still has a guest", node)
		}
		return err
	})
	s.Repair()
	s.await("the cluster has recovered", s.recovered, s.guestsRun, s.replicasReady)
	return node
}
