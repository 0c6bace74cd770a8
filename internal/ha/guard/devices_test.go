package guard

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/testutil"
)

// machine is a directory with dev and sys, and the fake devices behind the files in dev. The guard (the node's
// self-fencing daemon) chooses its watchdog among them.
type machine struct {
	t       *testing.T
	root    string
	devices map[string]*fakeWatchdog
}

func newMachine(t *testing.T) *machine {
	return &machine{t: t, root: t.TempDir(), devices: map[string]*fakeWatchdog{}}
}

func (m *machine) write(path, text string) {
	path = filepath.Join(m.root, path)
	must(m.t, os.MkdirAll(filepath.Dir(path), 0o700))
	must(m.t, os.WriteFile(path, []byte(text+"\n"), 0o600))
}

// plug creates a device file, which is never opened.
func (m *machine) plug(name string) {
	must(m.t, os.MkdirAll(filepath.Join(m.root, "dev"), 0o700))
	must(m.t, os.Symlink(os.DevNull, filepath.Join(m.root, "dev", name)))
}

// add adds a device; attributes are pairs of a file in sysfs and its content.
func (m *machine) add(name string, w *fakeWatchdog, attributes ...string) *fakeWatchdog {
	m.plug(name)
	m.devices[name] = w
	if name == "watchdog0" {
		m.plug("watchdog")
		m.devices["watchdog"] = w
	}
	attributes = append(attributes, "identity", w.Identity())
	for i := 0; i < len(attributes); i += 2 {
		m.write(filepath.Join("sys/class/watchdog", name, attributes[i]), attributes[i+1])
	}
	return w
}

func (m *machine) configure(c *Config) {
	c.Watchdog, c.root, c.Params = AutoWatchdog, m.root, lease.Params{}
	c.open = func(path string) (watchdog, error) {
		w := m.devices[filepath.Base(path)]
		return w, w.Feed()
	}
}

func (m *machine) newManager() *watchdogManager {
	cfg := Config{Socket: filepath.Join(m.root, "g.sock"), Log: slog.New(slog.DiscardHandler)}
	m.configure(&cfg)
	d := new(watchdogManager)
	d.init(cfg)
	return d
}

func profileOf(t *testing.T, name string) lease.Params {
	t.Helper()
	p, err := lease.GuardProfile(name)
	must(t, err)
	return p
}

func TestGuardUsesDevicesRealResetTime(t *testing.T) {
	const s = time.Second
	for _, tt := range []struct {
		profile        string
		device         *fakeWatchdog
		latest, spread time.Duration // latest is 0 for a device that is refused
	}{
		{"default", &fakeWatchdog{identity: "IPMI"}, 3 * s, 0},
		{"default", &fakeWatchdog{identity: iTCOIdentity, version: 2}, 6 * s, 3 * s},
		{"slow", &fakeWatchdog{identity: iTCOIdentity, version: 2}, 24 * s, 12 * s},
		{"fast", &fakeWatchdog{identity: iTCOIdentity, version: 2}, 0, 0},
		{"default", &fakeWatchdog{identity: iTCOIdentity, version: 1, minimum: 5 * s}, 5 * s, 0},
		{"default", &fakeWatchdog{identity: iTCOIdentity, version: 3, minimum: 4 * s}, 0, 0},
		{"default", &fakeWatchdog{identity: "wdat_wdt", minimum: 7 * s}, 7 * s, 0},
		{"default", &fakeWatchdog{identity: "wdat_wdt", minimum: 8 * s}, 0, 0},
		{"slow", &fakeWatchdog{identity: "wdat_wdt", minimum: 30 * s}, 30 * s, 0},
	} {
		m := newMachine(t)
		m.add("watchdog0", tt.device)
		p, err := m.newManager().arm(profileOf(t, tt.profile))
		if tt.latest == 0 {
			if err == nil || !strings.Contains(err.Error(), "modprobe softdog") || !tt.device.disarmed {
				t.Errorf("%s with %+v: %v", tt.profile, tt.device, err)
			}
		} else if err != nil || p.Watchdog != tt.latest || p.WatchdogSpread != tt.spread {
			t.Errorf("%s with %+v: %+v, %v", tt.profile, tt.device, p, err)
		}
	}
}

func TestHardwareIsPreferredAndNoOtherDeviceIsLeftArmed(t *testing.T) {
	m := newMachine(t)
	soft := m.add("watchdog0", &fakeWatchdog{})
	mei := m.add("watchdog1", &fakeWatchdog{identity: "iamt_wdt"}, "min_timeout", "120")
	wdat := m.add("watchdog2", &fakeWatchdog{identity: "wdat_wdt", minimum: time.Minute})
	stuck := m.add("watchdog3", &fakeWatchdog{identity: "wdat_wdt", minimum: time.Minute}, "nowayout", "1")
	tco := m.add("watchdog4", &fakeWatchdog{identity: iTCOIdentity, version: 2})
	d := m.newManager()
	_, err := d.arm(profileOf(t, "default"))
	must(t, err)
	if d.device != tco || soft.feeds+mei.feeds > 0 || !wdat.disarmed {
		t.Errorf("chose %s; softdog %+v, mei %+v, wdat %+v", d.chosen.path, soft, mei, wdat)
	}
	before := stuck.feeds
	must(t, d.feed())
	if stuck.feeds == before {
		t.Error("a rejected device that cannot be stopped is not fed")
	}
	_, err = d.arm(profileOf(t, "fast"))
	must(t, err)
	if d.device != soft || !tco.disarmed {
		t.Errorf("chose %s for the fast profile; iTCO %+v", d.chosen.path, tco)
	}
}

func TestAnIPMIWatchdogIsUsedUnlessItsActionIsNone(t *testing.T) {
	for action, want := range map[string]string{"reset": "IPMI", "none": "Software Watchdog"} {
		m := newMachine(t)
		m.add("watchdog", &fakeWatchdog{identity: "IPMI"})
		m.add("watchdog1", &fakeWatchdog{})
		m.write("sys/module/ipmi_watchdog/parameters/action", action)
		d := m.newManager()
		if _, err := d.arm(lease.GuardParams()); err != nil || d.device.Identity() != want {
			t.Errorf("action %s: chose %s, %v", action, d.chosen.path, err)
		}
	}
}

func TestMissingWatchdogErrorNamesRemedy(t *testing.T) {
	_, err := newMachine(t).newManager().arm(lease.GuardParams())
	if err == nil || !strings.Contains(err.Error(), "modprobe softdog") {
		t.Errorf("arm() = %v", err)
	}
}

func TestSlowWatchdogRejectsOtherProfilesUntilBetterDeviceAppears(t *testing.T) {
	m := newMachine(t)
	m.add("watchdog0", &fakeWatchdog{minimum: 20 * time.Second})
	m.devices["watchdog1"] = &fakeWatchdog{identity: "hpwdt"}
	r := startRig(t, m.configure)
	_, err := r.client.ForProfile(lease.ProfileSlow).Status(t.Context())
	must(t, err)
	agent := r.client.ForProfile(lease.ProfileDefault)
	if _, err := agent.Status(t.Context()); err == nil || !strings.Contains(err.Error(), "within 7s") {
		t.Errorf("Status() = %v", err)
	}
	m.plug("watchdog1")
	r.clock.set(t, r.clock.now()+profileRetry)
	testutil.Eventually(t, "the new device is used", func() bool {
		s, err := agent.Status(t.Context())
		return err == nil && s.Identity == "hpwdt" && s.TimeoutS == 3
	})
}

func TestSoftdogIsLoadedOnlyIfNoDeviceFitsEveryProfile(t *testing.T) {
	m := newMachine(t)
	want := func(needed bool) {
		t.Helper()
		if all := candidates(m.root, AutoWatchdog); needsFallback(all) != needed {
			t.Errorf("needsFallback(%+v) = %t", all, !needed)
		}
	}
	want(false)
	m.add("watchdog0", &fakeWatchdog{identity: iTCOIdentity, version: 2})
	want(true)
	m.add("watchdog1", &fakeWatchdog{identity: "wdat_wdt"}, "min_timeout", "5")
	want(true)
	m.add("watchdog2", &fakeWatchdog{identity: "HPE iLO2+ HW Watchdog Timer"})
	want(false)
}

func TestTheStatusShowsHowMuchEarlierGuestsFreeze(t *testing.T) {
	m := newMachine(t)
	m.add("watchdog0", &fakeWatchdog{identity: iTCOIdentity, version: 2})
	d := m.newManager()
	p, err := d.arm(profileOf(t, "default"))
	must(t, err)
	var s Status
	if d.describe(&s, p); s.SpreadMS != 3000 {
		t.Errorf("SpreadMS = %d, want 3000", s.SpreadMS)
	}
}
