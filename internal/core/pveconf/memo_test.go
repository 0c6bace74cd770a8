package pveconf

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/core/model"
)

func TestDrivesReturnsUpToDateCopy(t *testing.T) {
	for kind, key := range map[model.GuestKind]string{model.VM: "virtio0", model.CT: "rootfs"} {
		g := NewGuest(kind)
		check := func(want ...string) {
			t.Helper()
			var got []string
			for _, d := range g.Drives() {
				got = append(got, d.Volume)
			}
			if !slices.Equal(got, want) {
				t.Errorf("%s: got %v, want %v", key, got, want)
			}
		}
		check()
		for _, volume := range []string{"nas:vm-100-disk-0", "loc:vm-100-disk-0"} {
			if err := g.Set(key, volume); err != nil {
				t.Fatal(err)
			}
			g.Drives()[0].Volume = "changed by a caller"
			check(volume)
		}
		g.Delete(key)
		check()
	}
}

func TestPendingReturnsUpToDateCopy(t *testing.T) {
	g, err := ParseGuest([]byte("memory: 64\n\n[PENDING]\nmemory: 128\n"))
	if err != nil {
		t.Fatal(err)
	}
	memory := func(g *Guest) int64 { p, _ := g.Pending(); return p.Set.MemoryMiB() }
	p, _ := g.Pending()
	if err := p.Set.Set("memory", "256"); err != nil {
		t.Fatal(err)
	}
	changed := g.Clone()
	changed.SetPending(p)
	if was, is := memory(g), memory(changed); was != 128 || is != 256 {
		t.Errorf("got %d MiB in the original and %d MiB in its changed clone, want 128 and 256", was, is)
	}
}
