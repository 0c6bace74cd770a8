package guard

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/lease"
)

// iTCOIdentity is the identity string of the watchdog in Intel's chipsets. From version 2 on, the driver programs one
// countdown, but many boards reset only at the end of a second one.
const iTCOIdentity = "iTCO_wdt"

// candidate is a watchdog device as sysfs describes it. Reading sysfs does not arm the device; opening the device does.
type candidate struct {
	path       string
	identity   string        // empty if unknown
	minTimeout time.Duration // 0 if unknown
	noWayOut   bool          // it cannot be stopped once it is open
	noAction   bool          // it is configured to do nothing when it expires
}

// candidates lists the devices to try, best first. root is "/" outside of tests.
func candidates(root, configured string) []candidate {
	paths := []string{configured}
	if configured == AutoWatchdog {
		paths, _ = filepath.Glob(filepath.Join(root, "dev", "watchdog[0-9]*"))
		// /dev/watchdog is another name of watchdog0, unless a driver with the old interface, such as IPMI's, has it.
		if legacy := filepath.Join(root, "dev", "watchdog"); exists(legacy) {
			paths = slices.Insert(slices.DeleteFunc(paths, func(p string) bool { return p == legacy+"0" }), 0, legacy)
		}
	}
	var all []candidate
	for _, path := range paths {
		all = append(all, describe(root, path))
	}
	slices.SortStableFunc(all, func(a, b candidate) int { return cmp.Compare(a.rank(), b.rank()) })
	return all
}

func describe(root, path string) candidate {
	read := func(parts ...string) string {
		text, _ := os.ReadFile(filepath.Join(root, "sys", filepath.Join(parts...)))
		return strings.TrimSpace(string(text))
	}
	c := candidate{path: path}
	if info, err := os.Stat(path); err != nil || info.Mode()&os.ModeDevice == 0 {
		return c // such as the simulated watchdog of Sauh's test cluster, which is not in sysfs
	}
	name := filepath.Base(path)
	if name == "watchdog" && !exists(path+"0") {
		c.noWayOut = read("module/ipmi_watchdog/parameters/nowayout") == "Y"
		c.noAction = read("module/ipmi_watchdog/parameters/action") == "none"
		return c
	}
	if name == "watchdog" {
		name += "0"
	}
	seconds, _ := strconv.Atoi(read("class/watchdog", name, "min_timeout"))
	c.identity, c.minTimeout = read("class/watchdog", name, "identity"), time.Duration(seconds)*time.Second
	c.noWayOut = read("class/watchdog", name, "nowayout") == "1"
	return c
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// rank prefers hardware with an exact timeout to iTCO, and iTCO to softdog.
func (c candidate) rank() int {
	switch {
	case isSoftware(c.identity):
		return 2
	case c.identity == iTCOIdentity:
		return 1
	}
	return 0
}

func isSoftware(identity string) bool { return strings.Contains(strings.ToLower(identity), "software") }

// check rejects a device if sysfs already shows that it does not fit p.
func (c candidate) check(p lease.Params) error {
	switch {
	case c.noAction:
		return errors.New("ipmi_watchdog is loaded with action=none; load it with action=reset")
	case c.minTimeout > p.LongestWatchdog():
		return fmt.Errorf("%s has a minimum timeout of %v", c.identity, c.minTimeout)
	}
	return nil
}

// needsFallback reports whether the machine has watchdogs, but none that fits every HA profile (set of lease timings),
// so that softdog should be loaded. The guard (the node's self-fencing daemon) learns the cluster's profile only later,
// and a cluster cannot change it.
func needsFallback(all []candidate) bool {
	fast, _ := lease.GuardProfile(lease.ProfileFast) // cannot fail: the profile is built in
	return len(all) > 0 && !slices.ContainsFunc(all, func(c candidate) bool {
		return c.identity != iTCOIdentity && c.check(fast) == nil
	})
}

// fitTimeout sets the shortest timeout of at least p.Watchdog that the device accepts, and returns the resulting
// timings.
func fitTimeout(w watchdog, p lease.Params) (lease.Params, error) {
	countdowns := time.Duration(1)
	if w.Identity() == iTCOIdentity && w.Version() != 1 {
		countdowns = 2
	}
	lastErr := fmt.Errorf("it counts down twice, so a timeout of %v can take %v", p.Watchdog, countdowns*p.Watchdog)
	for timeout := p.Watchdog; countdowns*timeout <= p.LongestWatchdog(); timeout += time.Second {
		if lastErr = w.SetTimeout(timeout); lastErr != nil {
			continue
		}
		fitted := p.WithWatchdog(w.Timeout(), countdowns*w.Timeout())
		if w.Timeout() >= p.Watchdog && fitted.Validate() == nil {
			return fitted, nil
		}
		lastErr = fmt.Errorf("set to %v, it reports %v", timeout, w.Timeout())
	}
	return p, fmt.Errorf("%s: %w", w.Identity(), lastErr)
}

// noDeviceError explains why no watchdog fits p; reasons has one entry for each device.
func noDeviceError(configured string, p lease.Params, reasons []error) error {
	remedy := "load the driver of another hardware watchdog, or run `modprobe softdog`"
	if configured != AutoWatchdog {
		remedy += ", and start the guard without --watchdog"
	}
	if len(reasons) == 0 {
		return errors.New("this machine has no watchdog device; load the driver of its hardware watchdog, " +
			"or run `modprobe softdog`")
	}
	texts := make([]string, len(reasons))
	for i, reason := range reasons {
		texts[i] = reason.Error()
	}
	return fmt.Errorf("no usable watchdog resets this machine within %v, as the HA profile requires (%s); %s",
		p.LongestWatchdog(), strings.Join(texts, "; "), remedy)
}
