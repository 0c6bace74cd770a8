package restore_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestARestoreIntoAFullPoolCanOnlyReplaceAGuest(t *testing.T) {
	n := newVMNode(t)
	n.Put(model.ConfigPrefix+"user.cfg", "pool:class::::\n")
	n.Put(model.ConfigPrefix+"pools.cfg", "pool: class\n\tcores 1\n\tdisk 1\n")
	small, big := n.save(oneDisk, "drive-scsi0"), n.save("cores: 2\n"+oneDisk, "drive-scsi0")
	_, err := n.restore(api.GuestRestoreRequest{VMID: 100, Archive: small, Pool: "class"})
	testutil.Must(t, err)
	before := n.state()
	for _, r := range []api.GuestRestoreRequest{
		{VMID: 101, Archive: small, Pool: "class"}, {VMID: 100, Archive: big, Force: true},
	} {
		if _, err := n.restore(r); !errors.Is(err, model.ErrForbidden) ||
			!strings.Contains(err.Error(), "cores: 1 of 1") {
			t.Errorf("guest %s: got %v, want a refusal", r.VMID, err)
		}
	}
	if diff := cmp.Diff(before, n.state()); diff != "" {
		t.Errorf("the refusals have left changes (-before +after):\n%s", diff)
	}
	_, err = n.restore(api.GuestRestoreRequest{VMID: 100, Archive: small, Force: true})
	testutil.Must(t, err)
}
