package setup

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

const (
	guardDropIn = "/etc/systemd/system/sauh-guard.service.d/10-init.conf"
	autoDetect  = "auto"
)

var (
	watchdogDevice = regexp.MustCompile(`^/dev/watchdog[0-9]*$`)
	watchdogFlag   = regexp.MustCompile(`(?m)^ExecStart=.* --watchdog (\S+)$`)
)

// chosenWatchdog returns the --watchdog of the last run.
func (m Machine) chosenWatchdog() string {
	if match := watchdogFlag.FindStringSubmatch(m.attribute(guardDropIn)); match != nil {
		return match[1]
	}
	return autoDetect
}

// watchdog makes the systemd unit of the guard (the node's self-fencing daemon, which holds the watchdog) load the
// watchdog driver by name. modules-load.d would not work: it obeys the deny lists of modprobe.d, on which Ubuntu has
// softdog and the hardware drivers.
func (p *planner) watchdog(ctx context.Context) error {
	var module string
	switch {
	case p.Watchdog == None:
		p.warn("without a watchdog, nothing fences this node if its guard hangs or exits")
	case p.Watchdog == autoDetect:
		var found bool
		if module, found = p.hardwareWatchdog(); !found {
			module = "softdog"
			p.warn("no hardware watchdog was found; softdog covers a hung guard, but not a hung kernel. " +
				"If the machine has a watchdog, load its driver and run 'sauh init' again")
		}
	case !watchdogDevice.MatchString(p.Watchdog) || !p.exists(p.Watchdog):
		return model.Invalidf("watchdog",
			"%q is not a watchdog of this machine; use auto, none or a device such as /dev/watchdog1", p.Watchdog)
	default:
		module = p.driverOf("/sys/class/watchdog/" + filepath.Base(p.Watchdog))
	}
	text := "# Written by `sauh init`. To change it, run `sauh init --watchdog ...`.\n[Service]\n"
	if module != "" {
		text += "ExecStartPre=-modprobe " + module + "\n"
	}
	if p.Watchdog != autoDetect {
		text += "ExecStart=\nExecStart=" + p.Program + " guard --watchdog " + p.Watchdog + "\n"
	}
	changed, err := p.write(guardDropIn, text)
	if p.unitsChanged = changed; changed && p.succeeds(ctx, "systemctl", "is-active", "sauh-guard") {
		p.warn("the guard is running, so the watchdog setting takes effect at the next boot")
	}
	return err
}

// hardwareWatchdog returns the kernel module of the first hardware watchdog that accepts the guard's timeout. module is
// "" if the driver is built in or does not link to its device, like i6300esb.
func (m Machine) hardwareWatchdog() (module string, found bool) {
	if m.exists("/sys/module/ipmi_watchdog") { // it does not appear in /sys/class/watchdog
		return "ipmi_watchdog", true
	}
	devices, _ := os.ReadDir(m.path("/sys/class/watchdog")) // missing if there is no watchdog
	for _, d := range devices {
		dir := "/sys/class/watchdog/" + d.Name()
		minimum, _ := strconv.ParseFloat(m.attribute(dir+"/min_timeout"), 64) // 0 if the kernel does not report it
		if m.driverOf(dir) != "softdog" && minimum <= lease.DefaultParams().LongestWatchdog().Seconds() {
			return m.driverOf(dir), true
		}
	}
	return "", false
}

// driverOf returns the module of the watchdog in a directory of /sys/class/watchdog, or "".
func (m Machine) driverOf(dir string) string {
	if strings.EqualFold(m.attribute(dir+"/identity"), "Software Watchdog") {
		return "softdog"
	}
	target, err := os.Readlink(m.path(dir + "/device/driver/module"))
	if err != nil {
		return ""
	}
	return filepath.Base(target)
}
