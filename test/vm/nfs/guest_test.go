//go:build vm

package nfs

import (
	"errors"
	"testing"
	"time"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/test/vm/nested"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestGuestStallsDuringServerOutageAndLosesNothing(t *testing.T) {
	l := newProxy(t)
	d := open(t, newExport(t), "port="+l.port)
	v, err := d.Import(t.Context(), storage.Allocation{VMID: 100, Format: storage.Raw}, nested.Image(t))
	must(t, err)
	image, err := d.Attach(t.Context(), v.ID)
	must(t, err)
	g := nested.Start(t, image.Path)
	t.Logf("the guest writes after %v", g.More(t, 1))
	off := func() { must(t, stopServer()) }
	on := func() { must(t, errors.Join(exportAll(), runServer())) }
	for _, away := range []struct {
		how      string
		last     time.Duration
		from, to func()
	}{
		{"is silent", 10 * time.Second, l.blocked.Lock, l.blocked.Unlock},
		{"is silent", time.Minute, l.blocked.Lock, l.blocked.Unlock},
		{"is off", 10 * time.Second, off, on},
		{"is off", time.Minute, off, on},
	} {
		g.More(t, 100)
		away.from()
		<-time.After(time.Second) // let writes in flight finish
		before := g.Acknowledged()
		<-time.After(away.last - time.Second)
		if now := g.Acknowledged(); now > before+1 { // the guest may be late in reporting its last record
			t.Errorf("%d records were acknowledged while the server %s", now-before, away.how)
		}
		away.to()
		t.Logf("the server %s for %v: the guest writes %v after its return",
			away.how, away.last, g.More(t, 1).Round(time.Millisecond))
	}
	g.More(t, 100)
	g.Stop(t)
	nested.MustHave(t, image.Path, g.Acknowledged())
}
