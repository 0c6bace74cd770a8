//go:build lab && os

package labtest

import (
	"os"
	"path/filepath"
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
