package daemons

import (
	"context"
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestARestartLeavesAnotherNodesOSDWithTheSameIDAlone(t *testing.T) {
	k, f := newSupervisor(t)
	addOSD(t, k, "2", "removed")
	addOSD(t, k, "3", "u3")
	var down []string
	k.ask = func(_ context.Context, command ...string) ([]byte, error) {
		if command[1] == "down" {
			down = append(down, command[2])
		}
		return []byte(`{"osds":[{"osd":2,"uuid":"other","up":1},{"osd":3,"uuid":"u3","up":1}]}`), nil
	}
	if err := k.Restart(t.Context(), "osd.2", t.Logf); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("got %v", err)
	}
	testutil.Must(t, k.Restart(t.Context(), "", t.Logf))
	if diff := cmp.Diff([][]string{{"3"}, {"osd.3"}}, [][]string{down, f.started}); diff != "" {
		t.Errorf("marked down, and started (-want +got):\n%s", diff)
	}
}
