package pveconf_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/pveconf"
)

func TestIgnoredGuestSettingsHaveReasons(t *testing.T) {
	g, err := pveconf.ParseGuest(
		[]byte(
			"hostpci0: 0000:01:00.0\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr0,firewall=1\nmemory: 512\nwings: 2\n",
		),
	)
	if err != nil {
		t.Fatal(err)
	}
	want := []pveconf.Loss{
		{What: "hostpci0", Why: "the host device is not passed through to the guest"},
		{What: "wings", Why: "unknown option"},
	}
	if diff := cmp.Diff(want, pveconf.IgnoredGuestSettings(g)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestVolumeIsFoundInAnyPosition(t *testing.T) {
	const old, renamed = "local:100/vm-100-disk-0.raw", "local:100/vm-100-disk-7.raw"
	for _, form := range []string{
		"%s", "%s,cache=none", "file=%s,cache=none", "cache=none,file=%s", "cache=none,volume=%s,size=1G",
		"cache=none,%s",
	} {
		file := "virtio0: " + fmt.Sprintf(form, old) + "\n\n[one]\nscsi1: " + fmt.Sprintf(form, old) + "\n"
		g, err := pveconf.ParseGuest([]byte(file))
		if err != nil {
			t.Fatalf("%s: %v", form, err)
		}
		if !g.References(old) || g.References(renamed) {
			t.Errorf("%s: Names %v, and of another volume %v", form, g.References(old), g.References(renamed))
		}
		got := string(pveconf.RenameVolumes([]byte(file), map[string]string{old: renamed}))
		if want := strings.ReplaceAll(file, old, renamed); got != want {
			t.Errorf("%s: renamed to %q", form, got)
		}
	}
}
