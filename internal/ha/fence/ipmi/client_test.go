package ipmi_test

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/ha/fence/fencetest"
	"sauh.dev/sauh/internal/ha/fence/ipmi"
	"sauh.dev/sauh/internal/testutil"
)

const (
	guid     = "4c4c4544004a38108051b4c04f433232"
	guidText = "4c4c4544-004a-3810-8051-b4c04f433232"
)

func now() time.Duration { return time.Duration(time.Now().UnixNano()) }

func clientOf(s *fencetest.IPMISim, address string, cipher int) *ipmi.Client {
	return ipmi.New(ipmi.Config{
		Address: address, User: s.User, Password: s.Password, Cipher: cipher, Now: now, Resend: 100 * time.Millisecond,
	})
}

func anyUUID(string) error { return nil }

func mustBe(t *testing.T, c *ipmi.Client, want fence.PowerState) {
	t.Helper()
	r, err := c.Status(testutil.Context(t, time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	if r.Power != want || r.UUID != guidText || r.Asked > r.Answered || r.Asked == 0 {
		t.Errorf("got %+v, want power %s", r, want)
	}
}

func TestStatusAndPowerOff(t *testing.T) {
	sim := fencetest.StartIPMISim(t, guid)
	c := clientOf(sim, sim.Address, 0)
	mustBe(t, c, fence.On)
	if err := c.PowerOff(testutil.Context(t, time.Minute), anyUUID); err != nil {
		t.Fatal(err)
	}
	mustBe(t, c, fence.Off)
	if sim.Power() {
		t.Error("the chassis still has power")
	}
	if err := c.PowerOff(testutil.Context(t, time.Minute), anyUUID); err != nil {
		t.Errorf("powered-off machine: %v", err)
	}
	testutil.Must(t, c.PowerOn(testutil.Context(t, time.Minute), anyUUID))
	mustBe(t, c, fence.On)
}

func TestUnsupportedSuiteFallsBackToTheOther(t *testing.T) {
	sim := fencetest.StartIPMISim(t, guid) // has cipher suite 3, not 17
	if _, err := clientOf(sim, sim.Address, ipmi.CipherSHA256).Status(testutil.Context(t, time.Minute)); err == nil ||
		errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("suite 17: %v", err)
	}
	mustBe(t, clientOf(sim, sim.Address, 0), fence.On)
	if _, err := clientOf(sim, sim.Address, 1).Status(testutil.Context(t, time.Minute)); err == nil {
		t.Error("suite 1 was accepted although it has no encryption")
	}
}

func TestSuite3IsTriedAfterTimeoutOrRejection(t *testing.T) {
	sim := fencetest.StartIPMISim(t, guid)
	for _, status := range []byte{0, 0x01, 0x0a, 0x12} { // 0 means no response
		relay := fencetest.StartRelay(t, sim.Address)
		relay.FilterResponses(func(b []byte) [][]byte {
			if b[5] == 0x11 && b[17] != 0 { // the refusal of suite 17
				if b[17] = status; status == 0 {
					return nil
				}
			}
			return [][]byte{b}
		})
		mustBe(t, clientOf(sim, relay.Address, 0), fence.On)
	}
}

func TestAWrongPasswordOrUserIsErrAuth(t *testing.T) {
	sim := fencetest.StartIPMISim(t, guid)
	for _, credentials := range [][2]string{
		{sim.User, "wrong"}, {"nobody", sim.Password}, {sim.User, "a password of more than twenty characters"},
	} {
		c := ipmi.New(ipmi.Config{Address: sim.Address, User: credentials[0], Password: credentials[1], Now: now})
		if _, err := c.Status(testutil.Context(t, time.Minute)); !errors.Is(err, ipmi.ErrAuth) {
			t.Errorf("%q: %v", credentials, err)
		}
	}
	if sim.Commands() != "" {
		t.Errorf("the BMC executed the command: %s", sim.Commands())
	}
}

func TestOtherMachinesBMCGetsNoCommand(t *testing.T) {
	sim := fencetest.StartIPMISim(t, guid)
	err := clientOf(sim, sim.Address, 0).PowerOff(testutil.Context(t, time.Minute), func(uuid string) error {
		if uuid != guidText {
			t.Errorf("got %q", uuid)
		}
		return fence.ErrWrongMachine
	})
	if !errors.Is(err, fence.ErrWrongMachine) || sim.Commands() != "" || !sim.Power() {
		t.Errorf("%v, commands %q, power %v", err, sim.Commands(), sim.Power())
	}
}

func TestUnreachableBMCFailsAtDeadline(t *testing.T) {
	hole := fencetest.StartRelay(t, "")
	c := ipmi.New(ipmi.Config{Address: hole.Address, User: "u", Password: "p", Now: now, Resend: time.Hour})
	if _, err := c.Status(testutil.Context(t, 300*time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want the context's error", err)
	}
}

func TestCancelledCallReturnsAtOnce(t *testing.T) {
	hole := fencetest.StartRelay(t, "")
	c := ipmi.New(ipmi.Config{Address: hole.Address, User: "u", Password: "p", Now: now, Resend: time.Hour})
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(100*time.Millisecond, cancel)
	if _, err := c.Status(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the context's error", err)
	}
}

func TestLostAndDuplicatedDatagramsAreTolerated(t *testing.T) {
	sim := fencetest.StartIPMISim(t, guid)
	relay := fencetest.StartRelay(t, sim.Address)
	c := clientOf(sim, relay.Address, 3)
	// Each answer of a session is lost in turn. A periodic loss could hit the same message in every new session.
	for lost := range 7 {
		n := -1
		relay.FilterResponses(func(b []byte) [][]byte {
			if n++; n == lost {
				return nil
			}
			return [][]byte{b, b}
		})
		mustBe(t, c, fence.On)
	}
}

// A response to another or an earlier request must never be taken for the power state.
func TestLateResponseIsIgnored(t *testing.T) {
	sim := fencetest.StartIPMISim(t, guid)
	relay := fencetest.StartRelay(t, sim.Address)
	var old [][]byte
	relay.FilterResponses(func(b []byte) [][]byte {
		out := append(append([][]byte{}, old...), b) // all earlier responses, then the current one
		old = append(old, b)
		return out
	})
	c := clientOf(sim, relay.Address, 3)
	sim.Set("power", "0")
	mustBe(t, c, fence.Off)
	sim.Set("power", "1")
	mustBe(t, c, fence.On)
}

func TestUnauthenticatedDatagramsAreDropped(t *testing.T) {
	sim := fencetest.StartIPMISim(t, guid)
	relay := fencetest.StartRelay(t, sim.Address)
	seed := testutil.Seed(t)
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 1))
	ctx, cancel := context.WithCancel(testutil.Context(t, time.Minute))
	defer cancel()
	forging := false
	relay.FilterResponses(func(b []byte) [][]byte {
		if b[5]&0xc0 == 0 {
			if forging { // the client accepted nothing in the first session and opens another
				cancel()
			}
			return [][]byte{b} // the handshake
		}
		forging = true
		var forged [][]byte
		for range 20 {
			f := bytes.Clone(b)
			f[4+random.IntN(len(f)-4)] ^= byte(1 + random.IntN(255))
			forged = append(forged, f, f[:random.IntN(len(f))])
		}
		plain := bytes.Clone(b)
		plain[5] = 0 // neither encrypted nor authenticated
		ack := []byte{0x06, 0x00, 0xff, 0x87}
		other := bytes.Clone(b)
		other[5] = 0xc1 // of another payload type
		return append(forged, plain, ack, other)
	})
	if r, err := clientOf(sim, relay.Address, 3).Status(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("got %+v, %v", r, err)
	}
}

func TestUnauthenticatedBMCGetsNoPasswordProof(t *testing.T) {
	sim := fencetest.StartIPMISim(t, guid)
	relay := fencetest.StartRelay(t, sim.Address)
	relay.FilterResponses(func(b []byte) [][]byte {
		if b[5] == 0x13 { // RAKP 2: the BMC's own proof
			b[len(b)-1]++
		}
		return [][]byte{b}
	})
	reported := false
	relay.FilterRequests(func(b []byte) [][]byte {
		reported = reported || b[5] == 0x14 // RAKP 3: ours
		return [][]byte{b}
	})
	_, err := clientOf(sim, relay.Address, 3).Status(testutil.Context(t, time.Minute))
	relay.FilterRequests(nil)
	if !errors.Is(err, ipmi.ErrAuth) || reported {
		t.Errorf("%v, told %v", err, reported)
	}
}

func TestMalformedResponseIsAnError(t *testing.T) {
	sim := fencetest.StartIPMISim(t, guid)
	relay := fencetest.StartRelay(t, sim.Address)
	seed := testutil.Seed(t)
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 2))
	relay.FilterResponses(func(b []byte) [][]byte {
		for range 1 + random.IntN(4) {
			b[random.IntN(len(b))] = byte(random.Uint32())
		}
		return [][]byte{b[:random.IntN(len(b)+1)]}
	})
	for range 20 {
		r, err := clientOf(sim, relay.Address, 3).Status(testutil.Context(t, 50*time.Millisecond))
		if err == nil && r.Power != fence.On {
			t.Errorf("got %+v", r)
		}
	}
}
