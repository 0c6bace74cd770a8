package guard

import (
	"errors"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

func followProfiles(c *Config) { c.Params = lease.Params{} }

// A profile is a named set of timings. The guard (the node's self-fencing daemon) can switch to another one only while
// no guest is registered with it by Protect.
func TestGuardUsesLeaseProfileRequestedByAgent(t *testing.T) {
	r := startRig(t, followProfiles)
	deadline := r.clock.now() + 40*time.Second
	if err := r.client.Renew(t.Context(), 1, deadline); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a lease of 40 s without a profile: %v", err)
	}
	slow := r.client.ForProfile(lease.ProfileSlow)
	must(t, slow.Renew(t.Context(), 1, deadline))
	s, err := slow.Status(t.Context())
	if err != nil || s.Profile != lease.ProfileSlow || s.TimeoutS != 12 {
		t.Errorf("status: %+v, %v", s, err)
	}
	if name, p := startProfile(Config{CgroupRoot: r.root}); name != lease.ProfileSlow || p.Lease != 40*time.Second {
		t.Errorf("a restarted guard would follow %q with %+v", name, p)
	}
	must(t, slow.Protect(t.Context(), testGroup("100", 1)))
	if _, err := r.client.ForProfile("").Status(t.Context()); !errors.Is(err, model.ErrBusy) {
		t.Errorf("another profile while a guest is protected: %v", err)
	}
	must(t, slow.Unprotect(t.Context(), "100"))
	if s, err := r.client.ForProfile("").Status(t.Context()); err != nil || s.TimeoutS != 3 {
		t.Errorf("another profile without guests: %+v, %v", s, err)
	}
}

func TestAnUpgradedAgentKeepsItsGuestsInTheFastProfile(t *testing.T) {
	r := startRig(t, followProfiles)
	must(t, r.client.Renew(t.Context(), 1, r.clock.now()+5*time.Second))
	must(t, r.client.Protect(t.Context(), testGroup("100", 1)))
	must(t, r.client.ForProfile(lease.ProfileFast).Renew(t.Context(), 1, r.clock.now()+5*time.Second))
}
