// Package packaging_test builds the Debian package from stand-in programs and runs its scripts in a temporary root.
package packaging_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// standIn is sauh, systemctl and modprobe. It records its calls, and fails those that match $FAIL.
const standIn = `#!/bin/sh
call="${0##*/} $*"
echo "$call" >>"$DPKG_ROOT/calls"
case "$call" in
$FAIL) exit 1 ;;
'sauh man '*) mkdir -p "$2" && touch "$2/sauh.1" "$2/sauh-vm.1" ;;
'systemctl show '*) echo "{ path=${RUNS:-/usr/bin/sauh} ; argv[]=sauh agent }" ;;
esac
`

// machine is a root directory with the stand-ins in stand-ins/.
type machine struct {
	t    *testing.T
	root string
}

func newMachine(t *testing.T) machine {
	m := machine{t, t.TempDir()}
	testutil.Must(t, os.Mkdir(filepath.Join(m.root, "stand-ins"), 0o755))
	for _, name := range []string{"sauh", "sauh-guest", "systemctl", "modprobe"} {
		testutil.Must(t, os.WriteFile(filepath.Join(m.root, "stand-ins", name), []byte(standIn), 0o755))
	}
	return m
}

// sh runs a script in the root, with $SRC as this directory, and returns its output followed by the recorded calls.
func (m machine) sh(script string) string {
	m.t.Helper()
	src, err := os.Getwd()
	testutil.Must(m.t, err)
	cmd := exec.CommandContext(m.t.Context(), "sh", "-ec", ": >calls\n"+script+"\ncat calls")
	cmd.Dir = m.root
	cmd.Env = append(os.Environ(), "SRC="+src, "DPKG_ROOT="+m.root, "PATH="+m.root+"/stand-ins:"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	if err != nil {
		m.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// expect checks the output of a script. A text that begins with '!' must be absent.
func (m machine) expect(script string, texts ...string) {
	m.t.Helper()
	out := m.sh(script)
	for _, text := range texts {
		if text, absent := strings.CutPrefix(text, "!"); strings.Contains(out, text) == absent {
			m.t.Errorf("%s: want %q present: %t, got:\n%s", script, text, !absent, out)
		}
	}
}

func TestThePackageFromInstallationToPurge(t *testing.T) {
	m := newMachine(t)
	m.expect(`"$SRC/deb/build.sh" 1.2.3 stand-ins out; dpkg-deb -f out/sauh_1.2.3_amd64.deb; dpkg-deb -c out/*.deb`,
		"Version: 1.2.3", "qemu-system-x86 (>= 1:10.0.11)",
		"./usr/bin/sauh\n", "./usr/lib/sauh/sauh-guest\n", "man1/sauh-vm.1.gz", "completions/sauh\n",
		"doc/sauh/copyright", "docs/how-to/install.md", "modprobe.d/60-sauh.conf", "!./usr/local",
		"./usr/share/sauh/monitoring/alerts.yml", "./usr/share/sauh/monitoring/dashboard.json")
	m.expect(`dpkg-deb -R out/*.deb p; cp -R p/* .; cat usr/lib/systemd/system/*.service`,
		"ExecStart=/usr/bin/sauh agent", "ExecStart=/usr/bin/sauh guard", "exec /usr/bin/sauh node down", "!/usr/local")

	const wants = "etc/systemd/system/multi-user.target.wants"
	m.sh("mkdir -p run/systemd/system etc/apt/apt.conf.d " + wants + "; ln -s /lib/networking.service " + wants)
	m.expect(`DEBIAN/postinst configure; cat etc/apt/apt.conf.d/*; ls etc/systemd/system/sysinit.target.wants`,
		"run 'sauh init'", "^ifupdown2$", "networking.service", "!start", "!enable")

	m.expect(`printf user:100000:65536 >etc/subuid; DEBIAN/postinst configure 1; DEBIAN/postinst configure 1
		cat etc/subuid etc/subgid usr/lib/systemd/system/lxc-net.service.d/*`,
		"user:100000:65536\nroot:100000:65536\nroot:100000:65536\n#", "ConditionDirectoryNotEmpty", "fuse loop")

	m.sh("mkdir -p etc/sauh var/lib/sauh; echo config >etc/sauh/agent.json; echo store >var/lib/sauh/db")
	const upgrade = "DEBIAN/prerm upgrade 2; DEBIAN/postrm upgrade 2; DEBIAN/postinst configure 1"
	m.expect(upgrade, "sauh package restart", "next boot", "!sauh-guard", "!stop")
	m.expect("export FAIL='sauh package *'; "+upgrade, "!was restarted")
	m.expect("export FAIL='sauh package *'; DEBIAN/prerm remove || echo refused", "refused", "!sauh-guard")
	m.expect("DEBIAN/prerm remove", "sauh package stop", "systemctl stop sauh-guard")
	m.expect("mkdir -p sys/class/watchdog/w; echo 1 >sys/class/watchdog/w/nowayout; DEBIAN/prerm remove",
		"disable sauh-guard", "!stop sauh-guard")
	m.expect("DEBIAN/postrm remove; DEBIAN/postrm purge; cat etc/sauh/* var/lib/sauh/*", "config\nstore\n")

	// A manual installation is reported and left alone, until the administrator follows the instructions.
	const old = "etc/systemd/system/sauh-agent.service"
	m.sh(`mkdir -p usr/local/bin; touch usr/local/bin/sauh; cp "$SRC/systemd/sauh-agent.service" ` + old + `
		ln -s "$PWD/` + old + `" ` + wants)
	m.expect("DEBIAN/postinst configure; RUNS=/usr/local/bin/sauh DEBIAN/prerm remove",
		"ln -sf /usr/bin/sauh /usr/local/bin/sauh", "rm /"+old, "!sauh package", "!sauh-guard")
	m.expect("ln -sf ../../bin/sauh usr/local/bin/sauh; rm "+old+"; DEBIAN/postinst configure 1; readlink "+wants+
		"/sauh-*",
		"sauh package restart", "/usr/lib/systemd/system/sauh-agent.service", "!precedence")
}

func TestUninstallRemovesAllThatInstallCopied(t *testing.T) {
	m := newMachine(t)
	const env = `export DESTDIR="$PWD/to" PREFIX=/opt/sauh; `
	m.expect(env+`"$SRC/install.sh" install stand-ins; cat to/opt/sauh/lib/systemd/system/sauh-agent.service`,
		"ExecStart=/opt/sauh/bin/sauh agent")
	m.expect(env+`"$SRC/install.sh" uninstall; find to -type f`, "!to/")
	m.expect(env+`PREFIX=here "$SRC/install.sh" install stand-ins || true`, "must be an absolute path")
}
