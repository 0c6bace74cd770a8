package lxc

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestQCOW2VolumesIgnoreDiscardsWhereThatIsSafer(t *testing.T) {
	for version, want := range map[string]struct {
		unmap  bool
		states []qemubug.State
	}{
		"7.2.22":  {true, []qemubug.State{qemubug.Open, qemubug.Open}}, // zero writes arrive as discards
		"10.0.2":  {false, []qemubug.State{qemubug.Avoided}},
		"10.0.13": {true, nil},
	} {
		e := export{Key: "rootfs", Image: Image{"/srv/a.qcow2", storage.QCOW2}, QEMU: qemubug.Parse(version)}
		nodes := strings.Join(testutil.Value(e.blockdevs(t.Context(), nil))(t), " ")
		var states []qemubug.State
		for _, x := range e.exposures(Spec{}, e.QEMU) {
			states = append(states, x.State)
		}
		if strings.Contains(nodes, "unmap") != want.unmap || !cmp.Equal(states, want.states) {
			t.Errorf("QEMU %s: got %s with states %v, want %+v", version, nodes, states, want)
		}
	}
}

func TestTheVolumeServerNeedsNoDiscardsForZeroWrites(t *testing.T) {
	e := Spec{}.export(Mount{Key: "rootfs", Image: Image{"/srv/a.qcow2", storage.QCOW2}})
	e.QEMU = qemubug.Parse("7.2.22")
	nodes := strings.Join(testutil.Value(e.blockdevs(t.Context(), nil))(t), " ")
	if all := e.exposures(Spec{}, e.QEMU); len(all) != 1 || all[0].State != qemubug.Avoided ||
		strings.Count(nodes, "unmap") != 1 { // that of the top node, which only passes requests on
		t.Errorf("got %s with %v", nodes, all)
	}
}

func TestALinkedCloneCanLoseZeroWritesOnlyWithoutTheVolumeServer(t *testing.T) {
	m := Mount{Key: "rootfs", Volume: "nas:9/base-9-disk-0.raw/100/vm-100-disk-0.qcow2", Image: Image{"/a", storage.QCOW2}}
	s := Spec{Mounts: []Mount{m}}
	e := s.export(m)
	e.QEMU = qemubug.Parse("10.0.2")
	for _, e.Served = range []bool{true, false} {
		all := e.exposures(s, e.QEMU)
		if slices.ContainsFunc(all, func(x qemubug.Exposure) bool { return x.State == qemubug.Open }) == e.Served {
			t.Errorf("served=%v: got %v", e.Served, all)
		}
	}
}

func TestATrimKnowsWhetherAQCOW2VolumeIgnoresDiscards(t *testing.T) {
	for _, c := range []struct {
		version         string
		served, ignores bool
	}{{"7.2.15", false, false}, {"7.2.15", true, true}, {"10.0.2", false, true}, {"10.0.13", true, false}} {
		e := export{Image: Image{"/srv/a.qcow2", storage.QCOW2}, QEMU: qemubug.Parse(c.version), Served: c.served}
		if err := e.checkDiscards(t.Context()); (err != nil) != c.ignores {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
