package cephadmin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestAPoolWithImagesInANamespaceIsNotEmpty(t *testing.T) {
	bin := t.TempDir()
	script := `#!/bin/sh
case "$*" in
*"namespace ls --pool"*) echo '[{"name":"one"},{"name":"two"}]' ;;
*"--pool full --namespace two "*) echo '["vm-100-disk-0","vm-101-disk-0"]' ;;
*"--pool silent"*) echo "no monitor" >&2; exit 1 ;;
*" ls --pool"*) echo '["sauh-health"]' ;; # of the nodes' probes
*) echo '[]' ;;
esac
`
	testutil.Must(t, os.WriteFile(filepath.Join(bin, "rbd"), []byte(script), 0o700))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	for pool, want := range map[string]string{
		"empty": "", "full": "pool full/two contains 2 images", "silent": "no monitor",
	} {
		if err := checkNoImages(t.Context(), pool); (err == nil) != (want == "") ||
			err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("pool %s: %v, want %q", pool, err, want)
		}
	}
}

// rackedCeph fakes a Ceph cluster with one pool, and three nodes with one OSD each in two racks.
type rackedCeph struct {
	size, rule string // of the pool
	out        string // an OSD that is marked out
}

func (c *rackedCeph) run(_ context.Context, command ...string) ([]byte, error) {
	switch line := strings.Join(command, " "); {
	case line == "osd tree":
		in := func(id string) int { return map[bool]int{true: 1}[id != c.out] }
		return fmt.Appendf(nil, `{"nodes":[{"id":-1,"name":"default","type":"root","children":[-2,-3]},
			{"id":-2,"name":"r1","type":"rack","children":[-4]},{"id":-3,"name":"r2","type":"rack","children":[-5,-6]},
			{"id":-4,"name":"n1","type":"host","children":[0]},{"id":-5,"name":"n2","type":"host","children":[1]},{"id":-6,"name":"n3","type":"host","children":[2]},
			{"id":0,"type":"osd","reweight":%d},{"id":1,"type":"osd","reweight":%d},{"id":2,"type":"osd","reweight":%d}]}`,
			in("0"), in("1"), in("2")), nil
	case line == "osd dump":
		return fmt.Appendf(nil, `{"pools":[{"pool_name":"vms","size":%s,"min_size":1,"crush_rule":%s}]}`,
			c.size, c.rule), nil
	case line == "osd crush rule dump":
		return []byte(`[{"rule_id":0,"rule_name":"replicated_rule"},{"rule_id":1,"rule_name":"sauh-racks"}]`), nil
	case strings.HasPrefix(line, "osd pool set vms size "):
		c.size = command[5]
	case strings.HasPrefix(line, "osd pool set vms crush_rule "):
		c.rule = map[string]string{"replicated_rule": "0", "sauh-racks": "1"}[command[5]]
	case strings.HasPrefix(line, "osd out "):
		c.out = command[2]
	case strings.HasPrefix(line, "osd in "):
		c.out = ""
	}
	return nil, nil
}

func TestResizedPoolUsesRackRuleOnlyWithEnoughRacks(t *testing.T) {
	c := &rackedCeph{size: "2", rule: "1"}
	tree, err := cephTree(t.Context(), c.run)
	testutil.Must(t, err)
	for _, want := range []struct {
		copies int
		rule   string
	}{{3, "0"}, {2, "1"}} {
		testutil.Must(t, setPool(t.Context(), c.run, tree, api.CephPool{Name: "vms", Size: want.copies}))
		if c.rule != want.rule {
			t.Errorf("%d copies in 2 racks: rule %s, want %s", want.copies, c.rule, want.rule)
		}
	}
}

func TestRackRuleRequiresOSDsThatAreIn(t *testing.T) {
	c := &rackedCeph{size: "2", rule: "1"}
	for _, step := range []struct {
		id   int
		in   bool
		rule string
	}{{1, false, "1"}, {1, true, "1"}, {0, false, "0"}, {0, true, "1"}} { // osd.0 is the only one in its rack
		testutil.Must(t, setOSD(t.Context(), c.run, step.id, step.in))
		if c.rule != step.rule {
			t.Errorf("osd.%d in: %v: rule %s, want %s", step.id, step.in, c.rule, step.rule)
		}
	}
}

func TestExistingPoolWithOtherSizeIsRejected(t *testing.T) {
	c := &rackedCeph{size: "2", rule: "0"}
	for _, x := range []struct {
		pool    api.CephPool
		refused error
	}{
		{api.CephPool{Name: "vms", Size: 2, MinSize: 1}, nil}, // a resumed setup
		{api.CephPool{Name: "new", Size: 3, MinSize: 2}, nil},
		{api.CephPool{Name: "vms", Size: 2, MinSize: 2}, model.ErrExists},
		{api.CephPool{Name: "vms", Size: 3, MinSize: 1}, model.ErrExists},
	} {
		if err := checkExistingPool(t.Context(), c.run, x.pool); !errors.Is(err, x.refused) {
			t.Errorf("%+v: got %v, want %v", x.pool, err, x.refused)
		}
	}
}
