package cephadmin

import (
	"context"
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// recorder returns a cephRunner for a cluster in which osd.0 is up and osd.1 is down, and the last command it received.
func recorder() (cephRunner, *string) {
	var last string
	return func(_ context.Context, command ...string) ([]byte, error) {
		last = strings.Join(command, " ")
		return []byte(`{"nodes":[{"id":0,"type":"osd","status":"up"},{"id":1,"type":"osd","status":"down"}]}`), nil
	}, &last
}

func TestOnlyARunningOSDIsScrubbed(t *testing.T) {
	for _, c := range []struct {
		id   int
		deep bool
		last string
		err  error
	}{
		{0, false, "osd scrub 0", nil},
		{0, true, "osd deep-scrub 0", nil},
		{1, false, "osd tree", model.ErrUnavailable},
		{2, false, "osd tree", model.ErrNotFound},
	} {
		run, last := recorder()
		if err := scrub(t.Context(), run, c.id, c.deep); !errors.Is(err, c.err) || *last != c.last {
			t.Errorf("%+v: got %v after %q", c, err, *last)
		}
	}
}

func TestTheAutoscaleModeOfAPoolIsApplied(t *testing.T) {
	run, last := recorder()
	testutil.Must(t, setPool(t.Context(), run, nil, api.CephPool{Name: "vms", Autoscale: "off"}))
	if want := "osd pool set vms pg_autoscale_mode off"; *last != want {
		t.Errorf("got %q, want %q", *last, want)
	}
}
