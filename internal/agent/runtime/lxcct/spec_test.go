package lxcct

import (
	"fmt"
	"os"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/testutil"
)

func parse(t *testing.T, text string) *pveconf.Guest {
	return testutil.Value(pveconf.ParseContainer([]byte("rootfs: local:200/vm-200-disk-0.raw\nunprivileged: " +
		"1\n" + text)))(t)
}

func TestAppContainerGetsArgumentsAddressesAndStopSignal(t *testing.T) {
	conf := parse(t, `entrypoint: /bin/app -c "two words" '' it's`+"\nostype: unmanaged\n"+
		"net0: name=eth0,ip=192.0.2.5/24,gw=192.0.2.1,ip6=auto,host-managed=1\nnet3: name=eth1,ip=198.51.100.5/24\n"+
		"lxc.idmap: u 0 200000 1000\nlxc.idmap: g 0 200000 1000\nlxc.init.cwd: /srv\n"+
		"lxc.environment.runtime: PATH=/bin\nlxc.environment.runtime: a.b=c d\n")
	s := testutil.Value(specOf(200, conf, "/run/ct"))(t)
	root := testutil.Value(os.Open(t.TempDir()))(t)
	defer root.Close()
	testutil.Must(t, prepare(root, &s, conf.Container(), t.Logf))
	got := []any{
		s.Entrypoint, s.HaltSignal, s.IDMap[0], s.Raw, fmt.Sprint(s.NICs[0].Static), s.NICs[0].HostManaged,
		s.NICs[1].Host, s.NICs[1].HostManaged, s.Env,
	}
	want := []any{
		[]string{"/bin/app", "-c", "two words", "", "it's"},
		"SIGTERM",
		lxc.IDRange{Host: 200000, Count: 1000},
		[]pveconf.Prop{{Key: "lxc.init.cwd", Value: "/srv"}},
		"{[192.0.2.5/24] [192.0.2.1]}", true, "veth200i3", false,
		[]string{"PATH=/bin", "a.b=c d"},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	if entries := testutil.Value(root.ReadDir(0))(t); len(entries) > 0 {
		t.Errorf("an unmanaged container was changed: %v", entries)
	}
}

func TestUnsupportedRuntimeFeaturesAreRefused(t *testing.T) {
	for text, want := range map[string]string{
		"mp0: local:9/base-9-disk-0.raw,mp=/a":   "must not be written to",
		"mp0: local:import/data.raw,mp=/a":       "is a shared file",
		"mp0: /srv,mp=/dev/a":                    "LXC manages /dev",
		"net0: name=eth0,ip=dhcp,host-managed=1": "does not support DHCP",
		`entrypoint: sh -c "open`:                "closing",
		"lxc.idmap: u 0 100000":                  "not an ID range",
	} {
		testutil.WantErrorWith(t, Validate(200, parse(t, text+"\n")), model.ErrInvalid, want)
	}
}

func TestATemplateIsValidButDoesNotStart(t *testing.T) {
	const base = "mp0: local:200/base-200-disk-1.raw,mp=/a"
	template := parse(t, base+"\ntemplate: 1\n")
	testutil.Must(t, Validate(200, template))
	_, err := NewRuntime(RuntimeDeps{}).Plan(t.Context(), 200, template, storages.Set{}, nil)
	testutil.WantErrorWith(t, err, model.ErrInvalid, "is a template and cannot be started")

	testutil.Must(t, Validate(200, parse(t, base+",ro=1\n")))
	testutil.Must(t, Validate(200, parse(t, "mp0: local:9/base-9-disk-0.raw/200/vm-200-disk-1.qcow2,mp=/a\n")))
}
