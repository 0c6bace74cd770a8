package rootfs

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

const inittab = "/etc/inittab"

// virtualGetty matches a login prompt on a virtual terminal, which fails in a loop if the terminal does not exist.
var virtualGetty = regexp.MustCompile(`^[^#]*getty\b.*\btty[0-9]+\b|^tty[0-9]+:.*getty\b`)

// setTerminals puts a login prompt on each terminal.
func (t tree) setTerminals(system System, s Settings) error {
	if system.OSType == NixOS { // its units are in the Nix store, which must not change
		return nil
	}
	initSystem, getty := system.Init, "/sbin/getty"
	if !t.Exists(getty) && t.Exists("/sbin/agetty") {
		getty = "/sbin/agetty"
	}
	if t.Exists("/etc/securetty") {
		block := []string{"console", "lxc/console"}
		for n := 1; n <= s.TTYs; n++ {
			block = append(block, fmt.Sprint("tty", n), fmt.Sprint("lxc/tty", n), fmt.Sprint("pts/", n))
		}
		err := t.edit("/etc/securetty", 0o644, func(old []string) []string { return withBlock(old, block, nil) })
		if err != nil {
			return err
		}
	}
	if initSystem == Systemd {
		return t.setContainerGettys(s.TTYs)
	}
	if initSystem == "" || !t.Exists(inittab) {
		return nil
	}
	return t.edit(inittab, 0o644, func(old []string) []string {
		keep := func(line string) bool { return !virtualGetty.MatchString(line) }
		own := withBlock(old, nil, keep)
		has := func(parts ...string) bool {
			return slices.ContainsFunc(own, func(line string) bool {
				return keyword(line) != "" &&
					!slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(line, p) })
			})
		}
		var block []string
		prompt := func(id, terminal string) {
			levels := "2345"
			if initSystem == BusyBox {
				id, levels = terminal, ""
			}
			if !has(":respawn:", terminal) {
				block = append(block, fmt.Sprintf("%s:%s:respawn:%s 38400 %s", id, levels, getty, terminal))
			}
		}
		if s.Console {
			prompt("sc", "console")
		}
		for n := 1; n <= s.TTYs; n++ {
			prompt(fmt.Sprint("s", n), fmt.Sprint("tty", n))
		}
		if initSystem == SysVinit && !has(":powerfail:") {
			block = append(block, "sp::powerfail:/sbin/init 0") // how sysvinit reacts to the halt signal
		}
		return withBlock(old, block, keep)
	})
}

// setContainerGettys enables the units that systemd starts by itself only if LXC announces the terminals, which
// LXC 5.0 does not. systemd always serves the console. The unit of a terminal that no longer exists is skipped.
func (t tree) setContainerGettys(count int) error {
	const unit = "container-getty@.service"
	file, dropIn := t.unitFile(unit), unitDir+unit+".d/sauh.conf"
	if file == "" || count == 0 || t.ignored(dropIn) {
		return nil
	}
	err := t.set(dropIn, managedHeader,
		"[Unit]", "ConditionPathExists=", "ConditionPathExists=/dev/tty%I", "",
		"[Service]", "TTYPath=/dev/tty%I", "Environment=TERM=linux", "ExecStart=",
		"ExecStart=-/sbin/agetty --noclear --keep-baud - 115200,38400,9600 $TERM")
	for n := 1; n <= count && err == nil; n++ {
		err = t.Symlink(file, fmt.Sprintf("%sgetty.target.wants/container-getty@%d.service", unitDir, n))
	}
	return err
}
