//go:build lab && breaks

package labtest

import (
	"strings"
	"testing"
	"time"

	labguest "sauh.dev/sauh/internal/lab/guest"
	"sauh.dev/sauh/internal/lab/integrity"
	"sauh.dev/sauh/internal/testutil"
)

// A writing guest migrates between all pairs of storage back ends, using the commands from the manual. A disk on shared
// storage stays in place; a local disk is copied to the target's storage of the same or another name.
func TestMigrationBetweenAllStorageBackEnds(t *testing.T) {
	r := open(t)
	r.ownStorage()
	r.startZFS("n1")
	r.startZFS("n2")
	r.Must("n1", "storage add zfspool tank --pool tank --nodes n1,n2")
	r.startCeph()
	r.startNFS("n3", noLateWrites)
	shared := map[string]bool{"nas": true, "fast": true, "vms": true}
	g, source, target, from := r.Guest(155).On("n1"), "n1", "n2", "nas"
	boot := g.MustRespond(waitTimeout).BootID
	const size = 32 << 20 // the unused end of the partition that holds the guest's write verification records
	s := &integrityGuest{guest: g}
	s.data = testutil.Value(integrity.Prepare(r.ctx(waitTimeout), integrity.Config{
		Target: g.ip, Dial: r.dial, Device: "/dev/vda", Offset: labguest.DiskSize - size, Size: size, OldClusters: 32,
		Seed: testutil.Seed(t),
	}))(t)
	moveDisk := func(to string) { r.Must(source, "vm disk move 155 virtio0 --delete --storage "+to) }
	// Each ordered pair of storages occurs once.
	for to := range strings.FieldsSeq(
		"nas own nas tank nas fast nas vms own own tank own fast own vms tank tank fast tank vms fast fast vms vms nas",
	) {
		w := s.start(integrity.Load{Writers: 4, Rate: 100, NewClusters: 16})
		l, began := g.StartWriteVerifier(), time.Now()
		command := "vm migrate 155 --online --to " + target
		if !shared[from] && shared[to] {
			moveDisk(to)
		} else if !shared[from] && from != to {
			command += " --targetstorage " + to
		}
		r.Must("n3", command)
		source, target = target, source
		if shared[from] && from != to {
			moveDisk(to)
		}
		took := time.Since(began)
		l.MustProgress(waitTimeout)
		s.mustVerify("disk", func() (integrity.Report, error) {
			return s.data.Verify(r.ctx(waitTimeout), w.Stop().Latest())
		})
		if conf := r.Must("n3", "vm config 155").out; !strings.Contains(conf, "virtio0: "+to+":") {
			t.Errorf("after the move from %s to %s the configuration is\n%s", from, to, conf)
		}
		g.MustOnlyBeOn(source)
		if now := g.MustRespond(waitTimeout).BootID; now != boot {
			t.Errorf("the guest rebooted between %s and %s", from, to)
		}
		sum := l.MustBeIntact()
		t.Logf("%s → %s: %.1f s, longest write %.0f ms", from, to, took.Seconds(), sum.LongestMS)
		from = to
	}
	r.Must(source, "vm stop 155")
	r.Must(source, "vm destroy 155") // including the unused volumes left on Ceph
	r.Must("n1", "storage remove tank")
}
