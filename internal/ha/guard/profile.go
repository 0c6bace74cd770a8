package guard

import (
	"cmp"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

const (
	// profileXattr is the extended attribute on the guests' directory that tells a restarted guard (the node's
	// self-fencing daemon) the HA profile of its predecessor.
	profileXattr = "sauh.profile"
	// profileRetry is how long a profile for which no watchdog was found is refused without another search.
	profileRetry = 10 * time.Second
)

// profile is the HA profile, a named set of lease and watchdog timings, that the guard follows.
type profile struct {
	name   string       // empty until an agent names one
	params lease.Params // the timings before they are adjusted to the watchdog device

	refusedName string
	refusalErr  error
	refusedAt   time.Duration
}

// startProfile returns the profile and the timings with which a guard starts.
func startProfile(cfg Config) (string, lease.Params) {
	if cfg.Params != (lease.Params{}) {
		return "", cfg.Params
	}
	name, _, _ := sys.Cgroup(GuestsDir(cfg.CgroupRoot)).Mark(profileXattr)
	if p, err := lease.GuardProfile(string(name)); err == nil {
		return string(name), p
	}
	return "", lease.GuardParams()
}

// followProfile switches to the timings of the agent's profile. It touches the watchdog only while no guest is
// registered with the guard, so the switch cannot endanger a guest.
func (l *loop) followProfile(name string) error {
	if name == "" || name == l.profile.name || l.cfg.Params != (lease.Params{}) {
		return nil
	}
	p, err := lease.GuardProfile(name)
	if err != nil {
		return model.Errorf(model.ErrUnavailable,
			"the guard does not know the HA profile %q; restart it with `systemctl restart sauh-guard`", name)
	}
	if why := l.state.Resetting(); why != "" {
		return model.Errorf(model.ErrUnavailable, "the node is being reset: %s", why)
	}
	if len(l.state.Groups()) > 0 {
		if l.state.Params().Serves(p) {
			return nil
		}
		return model.Errorf(model.ErrBusy,
			"the guard cannot switch from the HA profile %s to %s while it has HA-managed guests; reboot this node",
			cmp.Or(l.profile.name, lease.ProfileDefault), name)
	}
	if name == l.profile.refusedName && l.cfg.now() < l.profile.refusedAt+profileRetry {
		return l.profile.refusalErr
	}
	if err := l.switchTo(name, p); err != nil {
		l.profile.refusedName, l.profile.refusalErr, l.profile.refusedAt = name, err, l.cfg.now()
		l.log.Error("cannot switch to the cluster's HA profile", "profile", name, "err", err)
		return err
	}
	return nil
}

// switchTo arms the watchdog for a profile. No guest may be registered.
func (l *loop) switchTo(name string, p lease.Params) error {
	wanted := profile{name: name, params: p}
	if l.cfg.Watchdog != NoWatchdog {
		var err error
		if p, err = l.watchdog.arm(p); err != nil {
			return err
		}
	}
	l.state = l.state.Retime(l.cfg.now(), p)
	l.wake = l.state.Next(l.cfg.now())
	l.profile = wanted
	l.log.Info("following HA profile", "profile", name, "lease", p.Lease, "watchdog", p.Watchdog)
	return sys.Cgroup(GuestsDir(l.cfg.CgroupRoot)).SetMark(profileXattr, []byte(name))
}
