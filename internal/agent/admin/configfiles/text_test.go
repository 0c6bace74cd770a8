package configfiles_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sshkeys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/textvariants"
)

const publicKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ+iZrWlGX+m6IfDyegzY6u3w1Hkcah2fCQzhFckw8jd ann@home"

func TestFilesFromOtherEditorsAreStoredClean(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 128\n")
	for path, text := range map[string]string{
		conf100:               "memory: 64\nname: web\n",
		"datacenter.cfg":      "keyboard: de\nnext-id: lower=5000\n",
		"storage.cfg":         "dir: nas\n\tpath " + t.TempDir() + "\n\tshared 1\n",
		"user.cfg":            "user:joe@pve:1:0::::::\ngroup:ops:joe@pve::\n",
		"pools.cfg":           "pool: class\n\tcores 4\n\tmemory 8G\n",
		"domains.cfg":         "pve: pve\n\tdefault 1\n",
		"ha/groups.cfg":       "group: near\n\tnodes n1\n",
		"ha/resources.cfg":    "vm: 100\n\tstate ignored\n",
		"notifications.cfg":   "matcher: all\n\tmode all\n",
		"firewall/cluster.fw": "[ALIASES]\nOffice 10.0.0.0/8\n",
		"firewall/100.fw":     "[RULES]\nIN ACCEPT -p tcp -dport 22\n",
		"priv/token.cfg":      "Joe@pve!a 1234\n",
	} {
		for name, variant := range textvariants.All(text) {
			if err := write(n, path, variant); err != nil || n.Get(model.ConfigPrefix+path) != text {
				t.Errorf("%s, %s: stored %q, %v", path, name, n.Get(model.ConfigPrefix+path), err)
			}
		}
		if got := n.Member.ConfigFiles.Warnings(path); got != nil {
			t.Errorf("%s: warnings %q", path, got)
		}
	}
	for path, text := range map[string]string{"notes.bin": "\ufeffa\r\n\x00", "priv/fence/bmc": "Pass\u00a0word "} {
		if err := write(n, path, text); err != nil || n.Get(model.ConfigPrefix+path) != text {
			t.Errorf("%s: stored %q, %v", path, n.Get(model.ConfigPrefix+path), err)
		}
	}
}

func TestSavingAFileKeepsSpecialSpacesInStoredLines(t *testing.T) {
	n := agenttest.NewNode(t)
	const stored = "user:joe@pve:1:0:Joe:van\u00a0Dyk::::\n"
	n.Put(model.ConfigPrefix+"user.cfg", stored)
	n.Sync()
	testutil.Must(t, write(n, "user.cfg", stored+"group:ops:joe@pve::\u200b\r\n"))
	if got := n.Get(model.ConfigPrefix + "user.cfg"); got != stored+"group:ops:joe@pve::\n" {
		t.Errorf("stored %q", got)
	}
}

func TestTypographicCharactersAreReportedWithTheirLine(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 128\n")
	for path, text := range map[string]string{
		conf100: "memory: 64\nname: web–1\n", "datacenter.cfg": "\nkeyboard: “de”\n",
		"user.cfg":        "\n“user:joe@pve:1:0:”\n",
		"firewall/100.fw": "[RULES]\nIN ACCEPT –p tcp\n", "ha/groups.cfg": "group: near\n\tnodes ‘n1’\n",
	} {
		testutil.WantErrorWith(t, write(n, path, text), model.ErrInvalid, "line 2 contains the typographic")
	}
}

func TestSettingsWithoutEffectAreSavedAndReported(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 128\n")
	n.Put(model.CT.ConfigKey("n1", 300), "rootfs: nas:300/vm-300-disk-0.raw\nunprivileged: 1\n")
	for _, c := range [][3]string{
		{"datacenter.cfg", "Language: de\n", "language has no effect: the web UI follows"},
		{"datacenter.cfg", "mac-prefix: 02\n", "unknown option; did you mean mac_prefix?"},
		{"datacenter.cfg", "fencing: hardware\n", "fencing has no effect"},
		{"user.cfg", "role:Deploy:VM.Allocate,VM.Monitor:\n", "line 1: ignoring privilege 'VM.Monitor'"},
		{"user.cfg", "# old\nacl:1:/:joe@pve:Gone:\n", "line 2: ignoring role 'Gone'"},
		{"user.cfg", "user:joe@pve:no:0::::::\n", "reading 'no' as 1"},
		{"domains.cfg", "ldap: corp\n\tserver1 ldap\n", "ldap corp has no effect: its users cannot log in"},
		{"domains.cfg", "pve: pve\n\ttfa type=oath\n", "cannot require a second factor"},
		{"ha/groups.cfg", "group: near\n\tnodes n1\n\tno-failback 1\n", "did you mean nofailback?"},
		{"ha/resources.cfg", "vm: 100\n\tstate ignored\n\tmax-restart 2\n", "did you mean max_restart?"},
		{"ha/resources.cfg", "ct: 300\n\tstate ignored\n\tmax-restart 2\n", "did you mean max_restart?"},
		{"ha/resources.cfg", "vm: 100\n\tstate ignored\n\tgroup far\n", "vm:100: group far has no effect"},
		{
			"ha/groups.cfg", "group: old\n\tnodes pve1:2,pve2\n",
			"group old: nodes pve1,pve2 has no effect: the cluster has no such node, so",
		},
		{"storage.cfg", "dir: old\n\tpath /srv/old/\n\tnodes pve1\n", "dir old: nodes pve1 has no effect"},
		{"user.cfg", "acl:1:/VMs/100:root@pam:PVEVMUser:\n", "line 1: no object has the path '/VMs/100'"},
		{"user.cfg", "acl:1:/vms/100:ghost@pve:PVEVMUser:\n", "line 1: user 'ghost@pve' does not exist"},
		{"user.cfg", "acl:1:/vms/100:@ghosts:PVEVMUser:\n", "line 1: group 'ghosts' does not exist"},
		{"user.cfg", "group:ops:ghost@pve::\n", "line 1: user 'ghost@pve' does not exist"},
		{
			"jobs.cfg", "\ufeffvzdump: nightly\r\n\tall 1\r\n\tschedule daily\r\n\ttmpdir /x\r\n",
			"job nightly: tmpdir has no effect",
		},
		{"vzdump.conf", "tmpdir: /x\r\n", "tmpdir has no effect"},
		{"jobs.cfg", "prune: a\n\tschedule daily\n", "runs only jobs of type"},
		{"vzdump.cron", "0 2 * * * root vzdump --all 1\n", "no backup will run"},
		{"status.cfg", "influxdb: a\n", "metric servers"},
		{"sdn/controllers.cfg", "evpn: a\n", "no SDN controllers"},
		{"mapping/pci.cfg", "gpu\n", "host devices"},
		{"nodes/n1/openvz/200.conf", "arch: amd64\n", "containers"},
		{"nodes/n1/config", "wakeonlan: BC:24:11:00:00:01\n", "wakeonlan has no effect"},
		{"Storage.cfg", "dir: a\n", "does not read a file of this name"},
		{conf100, "usb0: host=1-1\n", "usb0 has no effect"},
	} {
		path, want := c[0], c[2]
		testutil.Must(t, write(n, path, c[1]))
		if got := strings.Join(n.Member.ConfigFiles.Warnings(path), "\n"); !strings.Contains(got, want) {
			t.Errorf("%s: warnings %q, want %q", path, got, want)
		}
		if got := findings(n); !strings.Contains(got, want) {
			t.Errorf("%s: findings %q, want %q", path, got, want)
		}
		empty := "# nothing for vzdump to do\n"
		if path == "user.cfg" {
			empty = ""
		}
		testutil.Must(t, write(n, path, empty))
		if got := findings(n); got != "" {
			t.Fatalf("%s without settings: findings %q", path, got)
		}
	}
}

func findings(n *agenttest.Node) string {
	var b strings.Builder
	for _, c := range n.Member.ConfigFiles.Issues() {
		b.WriteString(string(c.Code) + " " + c.Text + "\n")
	}
	return b.String()
}

func TestSSHKeysInAGuestFileAreValidated(t *testing.T) {
	const private = "-----BEGIN RSA PRIVATE KEY-----\nSECRET\n-----END RSA PRIVATE KEY-----\n"
	n := agenttest.NewNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "memory: 64\n")
	for text, want := range map[string]string{
		"sshkeys: " + sshkeys.Encode(private) + "\n":                 "private key",
		"sshkeys: " + private:                                        "private key",
		"sshkeys: " + strings.ReplaceAll(private, "\n", " "):         "private key",
		"cores: 1\n[PENDING]\nsshkeys: " + sshkeys.Encode(private):   "line 3: sshkeys: this is a private key",
		"sshkeys: " + sshkeys.Encode(publicKey+"\nSECRET") + "\n":    "line 2 is not a public key",
		"cores: 1\n[snap]\nsshkeys: " + sshkeys.Encode("SECRET key"): "not a public key",
	} {
		for _, path := range []string{conf100, "nodes/n1/qemu-server/101.conf"} {
			err := write(n, path, text)
			if testutil.WantErrorWith(t, err, model.ErrInvalid, want); err != nil &&
				strings.Contains(err.Error(), "SECRET") {
				t.Errorf("the error quotes the value: %v", err)
			}
		}
	}
	testutil.Must(t, write(n, conf100, "sshkeys: "+sshkeys.Encode("\ufeff"+publicKey+"\r\n")+"\n"))
	if got, want := n.Get(key), "sshkeys: "+sshkeys.Encode(publicKey+"\n")+"\n"; got != want {
		t.Errorf("stored %q, want %q", got, want)
	}
}

func TestAGuestStoredByAnEarlierReleaseCanStillBeEdited(t *testing.T) {
	n := agenttest.NewNode(t)
	const old = "memory: 64\r\nsshkeys: no%20key\r\n\r\n[snap]\r\nmemory: 64 \r\nsnaptime: 1\r\n"
	n.Put(model.GuestConfigKey("n1", 100), old)
	testutil.Must(t, write(n, conf100, "cores: 2\r\n"+old))
	testutil.Must(t, n.Set("", "", "cores", "3"))
	if got := findings(n); !strings.HasPrefix(got,
		"ssh-key-invalid guest 100: sshkeys: SSH public key validation error") {
		t.Errorf("complaints %q", got)
	}
}

func TestSecondFactorsInAnotherFormatAreRefused(t *testing.T) {
	err := write(agenttest.NewNode(t), "priv/tfa.cfg", `{"users":{"joe@pve":{"totp":[{"id":"a"}]}}}`)
	testutil.WantErrorWith(t, err, model.ErrInvalid, "add the second factors again")
}

func TestInvalidBackupSettingsAreRefused(t *testing.T) {
	n := agenttest.NewNode(t)
	for path, text := range map[string]string{
		"jobs.cfg":    "vzdump: nightly\n\tmode quick\n\tschedule daily\n\tall 1\n",
		"vzdump.conf": "# defaults\nmode: quick\n",
	} {
		testutil.WantError(t, write(n, path, text), model.ErrInvalid,
			`line 2: mode: unknown value "quick"; use one of snapshot, suspend, stop`)
	}
}
