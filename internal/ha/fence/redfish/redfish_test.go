package redfish_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/ha/fence/fencetest"
	"sauh.dev/sauh/internal/ha/fence/fencetest/bmc"
	"sauh.dev/sauh/internal/ha/fence/redfish"
	"sauh.dev/sauh/internal/testutil"
)

const (
	uuid  = "4c4c4544-004a-3810-8051-b4c04f433232"
	other = "4c4c4544-004a-3810-8051-b4c04f433299"
)

func now() time.Duration { return time.Duration(time.Now().UnixNano()) }

// rig is a BMC with a machine and a matching configuration.
type rig struct {
	bmc           *bmc.Redfish
	machine, next *fencetest.FakeMachine
	cfg           redfish.Config
}

func newRig(t *testing.T) rig {
	r := rig{machine: &fencetest.FakeMachine{ID: uuid}, next: &fencetest.FakeMachine{ID: other}}
	r.bmc = &bmc.Redfish{User: "sauh", Password: "secret", Machine: r.machine, Other: r.next}
	r.cfg = redfish.Config{User: "sauh", Password: "secret", Now: now}
	r.cfg.Address, r.cfg.Fingerprint = fencetest.StartRedfish(t, r.bmc)
	return r
}

func anyUUID(string) error { return nil }

func TestStatusAndPowerOff(t *testing.T) {
	for _, session := range []bool{false, true} {
		for _, system := range []string{"", "/redfish/v1/Systems/1"} {
			r := newRig(t)
			r.cfg.Session, r.cfg.System = session, system
			c := redfish.New(r.cfg)
			for _, want := range []fence.PowerState{fence.On, fence.Off} {
				got, err := c.Status(testutil.Context(t, time.Minute))
				if err != nil || got.Power != want || got.UUID != uuid || got.Asked == 0 || got.Answered < got.Asked {
					t.Errorf("got %+v, %v, want %s", got, err, want)
				}
				if err := c.PowerOff(testutil.Context(t, time.Minute), anyUUID); err != nil {
					t.Error(err)
				}
			}
			if r.machine.Commands() != 1 {
				t.Errorf("%d commands: a powered-off machine was powered off again", r.machine.Commands())
			}
			testutil.Must(t, c.PowerOn(testutil.Context(t, time.Minute), anyUUID))
			if got, err := c.Status(testutil.Context(t, time.Minute)); err != nil || got.Power != fence.On {
				t.Errorf("after the power-on: %+v, %v", got, err)
			}
			if n := r.bmc.Sessions(); n != 0 {
				t.Errorf("%d sessions were left open", n)
			}
		}
	}
}

func TestWrongPasswordIsErrAuthAndLeavesPowerOn(t *testing.T) {
	for _, session := range []bool{false, true} {
		r := newRig(t)
		r.cfg.Password, r.cfg.Session = "wrong", session
		c := redfish.New(r.cfg)
		if _, err := c.Status(testutil.Context(t, time.Minute)); !errors.Is(err, redfish.ErrAuth) {
			t.Error(err)
		}
		if err := c.PowerOff(testutil.Context(t, time.Minute), anyUUID); !errors.Is(err, redfish.ErrAuth) ||
			r.machine.Commands() != 0 {
			t.Errorf("%v, %d orders", err, r.machine.Commands())
		}
	}
}

func TestAnotherCertificateIsRefusedBeforeThePasswordIsSent(t *testing.T) {
	asked := false
	address, _ := serve(t, func(http.ResponseWriter, *http.Request) { asked = true })
	c := redfish.New(redfish.Config{
		Address: address, User: "u", Password: "p", Fingerprint: strings.Repeat("ab", 32), Now: now,
	})
	if _, err := c.Status(testutil.Context(t, time.Minute)); !errors.Is(err, redfish.ErrCertificate) || asked {
		t.Errorf("%v, asked %v", err, asked)
	}
}

func TestOtherMachinesBMCGetsNoCommand(t *testing.T) {
	r := newRig(t)
	r.bmc.SetFault(bmc.Wrong)
	err := redfish.New(r.cfg).PowerOff(testutil.Context(t, time.Minute), func(got string) error {
		if got != other {
			t.Errorf("got %q", got)
		}
		return fence.ErrWrongMachine
	})
	if !errors.Is(err, fence.ErrWrongMachine) || r.next.Commands()+r.machine.Commands() != 0 {
		t.Errorf("%v, %d orders", err, r.next.Commands())
	}
}

func TestHungOrSlowBMCFailsAtDeadline(t *testing.T) {
	for _, f := range []bmc.Fault{bmc.Hang, bmc.Late, bmc.Dead} {
		r := newRig(t)
		r.bmc.SetFault(f)
		_, err := redfish.New(r.cfg).Status(testutil.Context(t, 300*time.Millisecond))
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: %v", f, err)
		}
	}
}

func serve(t *testing.T, h http.HandlerFunc) (address, fingerprint string) {
	t.Helper()
	return fencetest.StartHandler(t, h)
}

func TestOtherPowerStatesAreUnknown(t *testing.T) {
	for body, want := range map[string]fence.PowerState{
		`{"PowerState":"PoweringOff"}`: fence.Unknown, `{}`: fence.Unknown, `{"PowerState":null}`: fence.Unknown,
		`{"PowerState":"off"}`: fence.Unknown, `{"PowerState":"Off"}`: fence.Off, `{"PowerState":"On"}`: fence.On,
	} {
		address, pin := serve(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(body)) })
		c := redfish.New(redfish.Config{Address: address, Fingerprint: pin, System: "/redfish/v1/Systems/1", Now: now})
		if got, err := c.Status(testutil.Context(t, time.Minute)); err != nil || got.Power != want {
			t.Errorf("%s: %v, %v", body, got.Power, err)
		}
	}
}

func TestMalformedResponsesAreErrors(t *testing.T) {
	for name, h := range map[string]http.HandlerFunc{
		"not JSON": func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("<html>")) },
		"empty":    func(http.ResponseWriter, *http.Request) {},
		"a redirect": func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, "https://127.0.0.1:1/", http.StatusFound)
		},
		"an error": func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, `{"PowerState":"Off"}`, http.StatusServiceUnavailable)
		},
		"two systems": func(w http.ResponseWriter, _ *http.Request) {
			_, _ = w.Write([]byte(`{"Members":[{"@odata.id":"/a"},{"@odata.id":"/b"}],"PowerState":"Off"}`))
		},
		"another host": func(w http.ResponseWriter, _ *http.Request) {
			_, _ = w.Write([]byte(`{"Members":[{"@odata.id":"//127.0.0.1:1/a"}],"PowerState":"Off"}`))
		},
	} {
		address, pin := serve(t, h)
		c := redfish.New(redfish.Config{Address: address, Fingerprint: pin, Now: now})
		if got, err := c.Status(testutil.Context(t, time.Minute)); err == nil {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
