package cloudinit_test

import (
	"crypto/sha1" //nolint:gosec // the instance ID
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil/golden"
)

func guest(t *testing.T, conf string) cloudinit.Guest {
	t.Helper()
	g, err := pveconf.ParseGuest([]byte(conf))
	if err != nil {
		t.Fatal(err)
	}
	return cloudinit.New(100, g, cloudinit.Node{
		NameServers: []string{"198.51.100.1"}, SearchDomain: "node.example.net",
	})
}

func TestDriveMatchesConfiguration(t *testing.T) {
	confs, err := filepath.Glob("testdata/*.conf")
	if err != nil || len(confs) == 0 {
		t.Fatalf("no configurations: %v", err)
	}
	for _, file := range confs {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".conf"), func(t *testing.T) {
			conf, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			label, files, err := guest(t, string(conf)).Files(cloudinit.Custom{})
			if err != nil {
				t.Fatal(err)
			}
			var b strings.Builder
			fmt.Fprintf(&b, "label %s\n", label)
			for _, f := range files {
				fmt.Fprintf(&b, "-- %s --\n%s", f.Path, f.Data)
			}
			golden.Check(t, strings.TrimSuffix(file, ".conf")+".golden", b.String())
		})
	}
}

func TestCustomFileReplacesGeneratedOne(t *testing.T) {
	g := guest(t, "name: web\n")
	_, files, err := g.Files(cloudinit.Custom{
		User: []byte("#cloud-config\nruncmd: [date]\n"), Vendor: []byte("#cloud-config\n"),
	})
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for _, f := range files {
		got[f.Path] = string(f.Data)
	}
	if got["user-data"] != "#cloud-config\nruncmd: [date]\n" || got["vendor-data"] != "#cloud-config\n" ||
		got["network-config"] != g.Network() {
		t.Errorf("files: %q", got)
	}
	if got["meta-data"] == g.Dump("meta") {
		t.Error("the instance ID did not change with the user-data")
	}
	if _, _, err := g.Files(cloudinit.Custom{
		User: make([]byte, cloudinit.DriveSize),
	}); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a text as large as the drive: %v", err)
	}
}

func TestDumpHidesPassword(t *testing.T) {
	for _, system := range []string{"win11", "l26"} {
		g := guest(t,
			"ostype: "+system+"\ncitype: configdrive2\ncipassword: Secret-1\nsshkeys: ssh-ed25519%20AAAA%20joe\n")
		_, files, err := g.Files(cloudinit.Custom{})
		if err != nil {
			t.Fatal(err)
		}
		shown := map[string]string{}
		for _, kind := range []string{"user", "network", "meta"} {
			if shown[kind] = g.Dump(kind); strings.Contains(shown[kind], "Secret-1") {
				t.Errorf("%s, %s:\n%s", system, kind, shown[kind])
			}
		}
		// Nothing that is shown depends on the password, but the drive's instance ID does.
		other := guest(t,
			"ostype: "+system+"\ncitype: configdrive2\ncipassword: guess\nsshkeys: ssh-ed25519%20AAAA%20joe\n")
		if diff := cmp.Diff(other.Dump("meta"), shown["meta"]); diff != "" {
			t.Errorf("%s (-with another password +shown):\n%s", system, diff)
		}
		id := fmt.Sprintf("%x", sha1.Sum(append(files[0].Data, files[1].Data...))) //nolint:gosec // as in Proxmox VE
		if !strings.Contains(string(files[2].Data), id) {
			t.Errorf("%s: the drive lacks the instance ID %s:\n%s", system, id, files[2].Data)
		}
	}
}

func TestPrivateResolverDoesNotChangeInstanceID(t *testing.T) {
	const conf = "net0: virtio=BC:24:11:00:00:01,bridge=net\nipconfig0: ip=10.50.0.7/24,gw=10.50.0.1\n"
	for _, format := range []string{cloudinit.NoCloud, cloudinit.ConfigDrive} {
		before := guest(t, conf+"citype: "+format+"\n")
		after := before.WithResolver("10.50.0.53", "net.internal")
		_, files, err := after.Files(cloudinit.Custom{})
		if err != nil {
			t.Fatal(err)
		}
		network, meta := string(files[1].Data), string(files[2].Data)
		if !strings.Contains(network, "10.50.0.53") || !strings.Contains(network, "net.internal") ||
			strings.Contains(network, "198.51.100.1") {
			t.Errorf("%s: the network configuration is\n%s", format, network)
		}
		if want := before.Dump("meta"); meta != want || after.Dump("meta") != want {
			t.Errorf("%s: the metadata is %q, want %q", format, meta, want)
		}
	}
	own := guest(t, conf+"nameserver: 192.0.2.53\n")
	if got := own.WithResolver("10.50.0.53", "net.internal").Network(); got != own.Network() {
		t.Errorf("a guest with its own server gets\n%s", got)
	}
}

func TestVendorDataInstallsTheGuestAgentAndKeepsTheInstanceID(t *testing.T) {
	drive := func(conf string, custom []byte) (meta, vendor string) {
		_, files, err := guest(t, conf).Files(cloudinit.Custom{Vendor: custom})
		if err != nil {
			t.Fatal(err)
		}
		return string(files[2].Data), string(files[3].Data)
	}
	before, none := drive("agent: 0\n", nil)
	after, script := drive("agent: 1\n", nil)
	if before != after || none != "" || !strings.HasPrefix(script, "#!/bin/sh\n") {
		t.Errorf("the agent changes the metadata from %q to %q, the vendor data from %q to %q",
			before, after, none, script)
	}
	_, quoted := drive("agent: 1\ncitype: configdrive2\n", nil)
	var decoded string
	if err := json.Unmarshal([]byte(quoted), &decoded); err != nil || decoded != script {
		t.Errorf("vendor_data.json is %q: %v", quoted, err)
	}
	_, windows := drive("agent: 1\nostype: win11\n", nil)
	if _, custom := drive("agent: 1\n", []byte{}); windows != "" || custom != "" {
		t.Errorf("Windows gets %q, and an empty snippet gives %q", windows, custom)
	}
}
