//go:build lab && os

package labtest

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/osimage"
)

func TestDebianIsLaunchedAsAVMAndAsAContainer(t *testing.T) {
	const cloudImage = "nas:import/debian.qcow2"
	disk := testutil.Value(osimage.Debian(t.Context(), osimage.Options{}))(t)
	template := testutil.Value(osimage.DebianTemplate(t.Context(), osimage.Options{}))(t)
	r := open(t)
	l := r.Launcher(template)
	testutil.Must(t, os.MkdirAll(filepath.Join(r.NAS(), "import"), 0o755))
	testutil.Must(t, image.Copy(filepath.Join(r.NAS(), "import", "debian.qcow2"), disk))

	// Each login is tried once: it must work when the launch ends.
	var identities []string
	logIn := func(g launchedGuest, name string) {
		t.Helper()
		out := testutil.Value(g.Run("hostname; cat /etc/machine-id /etc/ssh/ssh_host_ed25519_key.pub"))(t)
		lines := strings.Split(out, "\n")
		shared := slices.ContainsFunc(lines, func(line string) bool { return slices.Contains(identities, line) })
		if len(lines) != 3 || lines[0] != name || shared {
			t.Errorf("%s is %q; the earlier guests are %q", name, lines, identities)
		}
		identities = append(identities, lines...)
	}
	p := r.HowTo("launch.md", "Launch a VM or a container")
	web := l.Launch("n1", p.Command("debian:13", cloudImage))
	logIn(web, "web")
	db := l.Launch("n1", p.Command("debian:13", launchTemplate))
	logIn(db, "db")
	if web.password != "" || db.password != "" {
		t.Error("the key of the user who ran sudo was not found")
	}
	for _, command := range []string{"vm config " + web.id, "ct config " + db.id} {
		if config := r.Must("n1", command).out; !strings.Contains(config, "/base-") {
			t.Errorf("want a linked clone, got:\n%s", config)
		}
	}
	r.Must("n1", "vm migrate "+web.id+" --online --to "+r.otherThan(web.node))
	r.Eventually("the migrated VM responds", waitTimeout, func() error { _, err := web.Run("true"); return err })
	r.Must("n1", "vm stop "+web.id)

	// The containers' template is on the node that fails.
	other := r.otherThan(db.node)
	mail := l.Launch(other, "sauh launch "+launchTemplate+" mail --password --ha --disk 5 --node "+db.node)
	logIn(mail, "mail")
	r.PowerOff(db.node)
	mail.host = "10.10.1." + strings.TrimPrefix(other, "n")
	r.Eventually("the container is recovered", waitTimeout, func() error { _, err := mail.Run("true"); return err })
	logIn(l.Launch(other, "sauh launch "+launchTemplate+" late"), "late")
	logIn(l.Launch(other, "sauh launch "+cloudImage+" shop --password"), "shop")
}

// downloadAgent makes an APT repository of the guest agent and its dependencies in the directory $1.
const downloadAgent = `cd "$1"
apt-get download -qq -o APT::Sandbox::User=root $(apt-cache depends --recurse --important qemu-guest-agent | grep '^[a-z]')
for deb in *.deb; do
	dpkg-deb --field $deb
	printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' $deb $(wc -c <$deb) $(sha256sum <$deb | cut -c-64)
done >Packages`

// Like the publisher's, the image has no guest agent. The network is that of a new installation: a bridge with an
// external DHCP server. That server names no router, so the VM has no reason to talk to its node.
func TestAnImageWithoutAGuestAgentIsLaunchedOnABridge(t *testing.T) {
	disk := testutil.Value(osimage.Debian(t.Context(), osimage.Options{Release: "13"}))(t)
	r := open(t)
	r.Must("n1", "storage set nas --content images,import")
	mirror := filepath.Join(r.NAS(), "import")
	testutil.Must(t, os.MkdirAll(mirror, 0o755))
	if out, err := exec.Command("sh", "-ec", downloadAgent, "sh", mirror).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	testutil.Must(t, image.Copy(filepath.Join(r.NAS(), "import", "debian.qcow2"), disk))
	r.Shell("n2", "busybox httpd -p 8080 -h /srv/nas/import </dev/null >/dev/null 2>&1; dnsmasq --port=0 "+
		"--interface=vmbr0 --dhcp-range=10.10.1.150,10.10.1.160 --dhcp-option=option:router --no-ping --leasefile-ro "+
		"--pid-file= --user=root")

	web := launcher{r: r, home: "/nonexistent"}.Launch("n1", "sauh launch nas:import/debian.qcow2 web --node n1")
	inside := func(command string) string {
		t.Helper()
		t.Logf("%s: %s", clock(), command)
		out, err := web.Run(command)
		if err != nil {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
		return out
	}
	if name := inside("test ! -e /usr/sbin/qemu-ga && hostname"); name != "web" {
		t.Errorf("the guest at %s is %q", web.host, name)
	}

	// Without a mirror, the installation of the guest agent fails, but cloud-init does not.
	var result string
	r.Eventually("cloud-init is done", launchTimeout, func() (err error) {
		result, err = web.Run("until cat /run/cloud-init/result.json 2>/dev/null; do sleep 1; done")
		return err
	})
	log := inside("sudo cat /var/log/cloud-init-output.log")
	script := regexp.MustCompile(`or run (\S+) again`).FindStringSubmatch(log)
	if !strings.Contains(result, `"errors": []`) || script == nil {
		t.Fatalf("cloud-init ends with %s after\n%s", result, log)
	}
	t.Log(inside(`sudo sh -ec 'rm -f /etc/apt/sources.list.d/*
		echo deb [trusted=yes] http://10.10.1.2:8080 ./ >/etc/apt/sources.list; ` + script[1] + "'"))
	r.Eventually("the guest agent responds", waitTimeout, func() error {
		if out := r.Sauh("n1", "vm agent "+web.id+" ping"); out.code != 0 {
			return errors.New(out.err)
		}
		return nil
	})
}
