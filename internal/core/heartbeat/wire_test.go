package heartbeat_test

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/heartbeat"
	"sauh.dev/sauh/internal/core/model"
)

func sample() heartbeat.Message {
	return heartbeat.Message{
		Network: heartbeat.Cluster, From: "n1", To: "n2", Boot: "b1", Epoch: 3, Seq: 9, Sent: 5*sec + 1,
		Sampled: 5 * sec,
		Echo:    heartbeat.Echo{Boot: "b2", Sent: 77, Arrived: 78},
		Claims: []heartbeat.Claim{
			{VMID: 100, Epoch: 3, Revision: 41, Since: sec, Until: 5 * sec},
			{VMID: model.MaxVMID, Epoch: 2, Revision: math.MaxInt64, Since: 2 * sec, Until: 3 * sec, Ended: true},
		},
	}
}

func TestMessageRoundTrip(t *testing.T) {
	for _, m := range []heartbeat.Message{sample(), {From: "n1", Boot: "b1"}} {
		got, err := heartbeat.Open(heartbeat.Seal(m, secret(1)), []heartbeat.Key{secret(2), secret(1)})
		if diff := cmp.Diff(m, got); err != nil || diff != "" {
			t.Error(err, diff)
		}
	}
}

func TestModifiedDatagramIsRejected(t *testing.T) {
	good := heartbeat.Seal(sample(), secret(1))
	keys := []heartbeat.Key{secret(1), secret(2)}
	for i := range good {
		bad := append([]byte(nil), good...)
		bad[i] ^= 0x40
		if _, err := heartbeat.Open(bad, keys); err == nil {
			t.Errorf("a change to byte %d was not detected", i)
		}
		if _, err := heartbeat.Open(good[:i], keys); err == nil {
			t.Errorf("truncation after %d bytes was not detected", i)
		}
	}
	if _, err := heartbeat.Open(good, []heartbeat.Key{secret(2)}); !errors.Is(err, heartbeat.ErrUnknownKey) {
		t.Errorf("unknown key: %v", err)
	}
	if _, err := heartbeat.Open(good, []heartbeat.Key{
		{ID: 1, Secret: secret(2).Secret},
	}); !errors.Is(err, heartbeat.ErrForged) {
		t.Errorf("different secret with the same key number: %v", err)
	}
	if _, err := heartbeat.Open([]byte("GET / HTTP/1.1"), keys); !errors.Is(err, heartbeat.ErrMalformed) {
		t.Errorf("foreign datagram: %v", err)
	}
}

func TestSignedInvalidMessageIsRejected(t *testing.T) {
	for name, corrupt := range map[string]func(*heartbeat.Message){
		"no sender":          func(m *heartbeat.Message) { m.From = "" },
		"no boot":            func(m *heartbeat.Message) { m.Boot = "" },
		"unknown network":    func(m *heartbeat.Message) { m.Network = 2 },
		"a time before boot": func(m *heartbeat.Message) { m.Sent = -1 },
		"a time centuries after boot": func(m *heartbeat.Message) {
			m.Echo.Arrived = math.MaxInt64
		},
		"sampled after it was sent": func(m *heartbeat.Message) { m.Sampled = m.Sent + 1 },
		"guest 99":                  func(m *heartbeat.Message) { m.Claims[0].VMID = 99 },
		"ended before boot":         func(m *heartbeat.Message) { m.Claims[0].Until = -sec },
	} {
		m := sample()
		corrupt(&m)
		if _, err := heartbeat.Open(heartbeat.Seal(m, secret(1)),
			[]heartbeat.Key{secret(1)}); !errors.Is(err, heartbeat.ErrMalformed) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func FuzzOpenNeverPanics(f *testing.F) {
	whole := heartbeat.Seal(sample(), secret(1))
	f.Add(whole[8 : len(whole)-32])
	f.Fuzz(func(_ *testing.T, body []byte) {
		_, _ = heartbeat.Open(heartbeat.Sign(append([]byte("SBn1\x00\x00\x00\x01"), body...), secret(1)),
			[]heartbeat.Key{secret(1)})
	})
}

func TestOversizedNamesAreRejected(t *testing.T) {
	long := make([]byte, 64)
	for i := range long {
		long[i] = 'n'
	}
	for _, tt := range [][2]string{{"", "b"}, {string(long), "b"}, {"n1", ""}, {"n1", string(long)}} {
		if err := heartbeat.Validate(tt[0], tt[1]); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("node %q, boot %q: %v", tt[0], tt[1], err)
		}
	}
	if err := heartbeat.Validate("n1", "b1"); err != nil {
		t.Error(err)
	}
}

// guests returns n long-running guests.
func guests(n int, since time.Duration) []heartbeat.Guest {
	out := make([]heartbeat.Guest, n)
	for i := range out {
		out[i] = heartbeat.Guest{VMID: model.VMID(100 + i), Epoch: 3, Revision: 1_000_000, Since: since}
	}
	return out
}

func TestTheLargestDatagramFits(t *testing.T) {
	r := &heartbeat.Recorder{}
	r.Sample(3e7*sec, guests(500, sec))
	name := "n23456789012345678901234567890123456789012345678901234567890123"
	boot := "01234567-0123-0123-0123-0123456789ab"
	m := heartbeat.Message{
		From: name, To: name, Boot: boot, Echo: heartbeat.Echo{Boot: boot}, Sent: 3e7 * sec, Sampled: r.Sampled(),
		Claims: r.NextClaims(),
	}
	if n := len(heartbeat.Seal(m, secret(1))); n > heartbeat.MaxDatagram || n < heartbeat.MaxDatagram-20 {
		t.Errorf("%d bytes, want nearly %d", n, heartbeat.MaxDatagram)
	}
}

func TestGuestsAreAnnouncedInRotationAndChangesAtOnce(t *testing.T) {
	r := &heartbeat.Recorder{}
	now := 1000 * sec
	running := guests(1000, 0)
	sample := func() []heartbeat.Claim {
		now += heartbeat.Interval
		r.Sample(now, running)
		return r.NextClaims()
	}
	for range 100 { // until the starts no longer count as changes
		sample()
	}
	announced := map[model.VMID]int{}
	running = append(running, heartbeat.Guest{VMID: 5000, Since: now})
	running = running[1:] // 100 stops
	for beat := range 40 {
		changes := 0
		for _, c := range sample() {
			announced[c.VMID]++
			if c.VMID == 5000 || c.VMID == 100 && c.Ended {
				changes++
			}
		}
		if changes != 2 {
			t.Errorf("heartbeat %d carries %d of the 2 changes", beat, changes)
		}
	}
	if len(announced) != 1001 {
		t.Errorf("%d of 1001 guests were announced in 20 s", len(announced))
	}
}

func TestTypicalNodeAnnouncesAllGuestsInOneSecond(t *testing.T) {
	r := &heartbeat.Recorder{}
	announced := map[model.VMID]bool{}
	for i := range 60 {
		r.Sample(1000*sec+time.Duration(i)*heartbeat.Interval, guests(78, sec)) // 20,000 guests on 256 nodes
		if i >= 58 {
			for _, c := range r.NextClaims() {
				announced[c.VMID] = true
			}
		}
	}
	if len(announced) != 78 {
		t.Errorf("two heartbeats cover %d of 78 guests", len(announced))
	}
}

func TestChangesDoNotStarveUnchangedGuests(t *testing.T) {
	r := &heartbeat.Recorder{}
	now := 1000 * sec
	steady := guests(50, sec)
	announced := map[model.VMID]bool{}
	for beat := range 100 {
		now += heartbeat.Interval
		running := steady
		for i := range 50 { // 100 starts and ends a second
			running = append(running[:len(running):len(running)], heartbeat.Guest{
				VMID: model.VMID(10000 + 50*beat + i), Since: now,
			})
		}
		r.Sample(now, running)
		claims := r.NextClaims()
		if beat < 90 {
			continue
		}
		for _, c := range claims {
			announced[c.VMID] = announced[c.VMID] || c.VMID < 10000
		}
	}
	for _, g := range steady {
		if !announced[g.VMID] {
			t.Errorf("guest %d was not reported within 5 s", g.VMID)
		}
	}
}
