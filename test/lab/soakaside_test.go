//go:build room

package labtest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// soakAside is a disk that a failover to a scheduled replica has set aside. It has the only copy of the writes since
// the last sync, so it must stay unchanged, and the cluster must keep working around it.
type soakAside struct{ node, volume, digest string }

var asideVolume = regexp.MustCompile(`tank:vm-(\d+)-lost-\d+-(\S+)`)

func (a soakAside) remedy() string { return "storage free " + a.volume + " --node " + a.node }

// key is the disk's volumeKey.
func (a soakAside) key() string {
	return volumeKey(a.node, "tank", strings.TrimPrefix(a.volume, "tank:"))
}

// needs reports whether a volumeKey is a snapshot of the disk, or one that the replica retains for it.
func (a soakAside) needs(key string) bool {
	replica := volumeKey(a.node, "tank", asideVolume.ReplaceAllString(a.volume, "vm-$1-$2"))
	return strings.HasPrefix(key, a.key()+"@") || strings.HasPrefix(key, replica+"@aside:")
}

func (s *soak) digestOf(a soakAside) string {
	return s.Shell(a.node, fmt.Sprintf("file=$(sauh pvesm path %s) && sha256sum <$file", a.volume))
}

// recordAsides requires that sauh doctor reports each new set-aside disk of the guest.
func (s *soak) recordAsides(g *soakGuest) {
	for _, node := range s.names {
		content := s.Must(node, "storage content tank --node "+node).out
		for _, m := range asideVolume.FindAllStringSubmatch(content, -1) {
			a := soakAside{node: node, volume: m[0]}
			known := slices.ContainsFunc(s.asides, func(b soakAside) bool { return a.key() == b.key() })
			if known || m[1] != g.id.String() {
				continue
			}
			if out := s.Sauh("n1", "doctor --json").out; !strings.Contains(out, a.remedy()) {
				s.t.Errorf("sauh doctor does not report %s on %s:\n%s", a.volume, node, out)
			}
			a.digest = s.digestOf(a)
			s.asides = append(s.asides, a)
			s.counts["disks set aside"]++
			s.t.Logf("%s: %s keeps %s", clock(), node, a.volume)
		}
	}
}

// changedAsides returns the set-aside disks whose content differs from when they were recorded.
func (s *soak) changedAsides() []soakAside {
	return slices.DeleteFunc(slices.Clone(s.asides), func(a soakAside) bool { return s.digestOf(a) == a.digest })
}

// freeAsides ends the soak. Deleting a set-aside disk must not harm the other ones, or leave anything behind.
func (s *soak) freeAsides() {
	if len(s.asides) == 0 {
		return
	}
	for ; len(s.asides) > 0; s.asides = s.asides[1:] {
		if changed := s.changedAsides(); len(changed) > 0 {
			s.t.Fatalf("set-aside disks have changed: %v", changed)
		}
		s.Must("n1", s.asides[0].remedy())
	}
	s.mustHaveNoLeftovers()
}

func TestTheSoakNoticesAChangedOrMissingSetAsideDisk(t *testing.T) {
	s := newSoak(t, testutil.Seed(t), []string{"zfs"})
	g := s.guests[0]
	node := testutil.Value(g.Find())(t).Node
	s.PowerOff(node)
	s.await("the guest has failed over", func() error {
		rows, err := s.API(s.nodeAfter(node, 1)).Guests(s.ctx(attempt))
		if slices.ContainsFunc(rows, func(row model.Guest) bool { return row.Node == node }) {
			err = fmt.Errorf("%s still has a guest", node)
		}
		return err
	})
	s.Repair()
	s.await("the cluster has recovered", s.recovered, s.guestsRun, s.replicasReady)
	leftovers := func() string { return fmt.Sprint(testutil.Value(s.leftovers())(t)) }
	if left := leftovers(); !strings.Contains(left, "-lost-") {
		t.Fatalf("a set-aside disk that no failover explains is not reported: %s", left)
	}
	s.recordAsides(g)
	s.mustHaveNoLeftovers()

	a := s.asides[0]
	s.Shell(node, fmt.Sprintf("echo changed | dd conv=notrunc of=$(sauh pvesm path %s)", a.volume))
	if changed := s.changedAsides(); !slices.Equal(changed, []soakAside{a}) {
		t.Errorf("changed: %v, want %v", changed, a)
	}
	s.Must("n1", a.remedy())
	if left := leftovers(); !strings.Contains(left, "missing: "+a.key()) {
		t.Errorf("the deletion of %s is not reported: %s", a.volume, left)
	}
}
