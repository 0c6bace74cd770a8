package qemumigrate

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qmp"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

func TestQEMUWithoutChannelsGetsAURI(t *testing.T) {
	if got := address(qmp.Version{Major: 7, Minor: 2}, "::", "0", true); len(got) != 1 ||
		got["uri"] != "tcp:[::]:0,mptcp=on" {
		t.Errorf("QEMU 7.2: %v", got)
	}
	if got := address(qmp.Version{Major: 8, Minor: 2}, "::", "0", true); len(got) != 1 || got["channels"] == nil {
		t.Errorf("QEMU 8.2: %v", got)
	}
}

// fakeTarget connects to a fake QEMU that rejects migrate-incoming if check returns an error for its arguments.
func fakeTarget(t *testing.T, check func(args string) error) monitor {
	t.Helper()
	r := qmptest.NewCluster()
	t.Cleanup(r.Close)
	q := r.StartIncoming("target")
	q.Handle("migrate-incoming", func(args json.RawMessage) (any, error) { return nil, check(string(args)) })
	conn := testutil.Value(q.Dial(t.Context()))(t)
	t.Cleanup(func() { _ = conn.Close() })
	return monitor{conn}
}

func TestAFailedMultipathFallbackReportsBothErrors(t *testing.T) {
	m := fakeTarget(t, func(args string) error {
		if strings.Contains(args, "mptcp") {
			return errors.New("cannot create the socket")
		}
		return errors.New("illegal migration state")
	})
	_, err := m.listenAt(t.Context(), "192.0.2.2", true)
	for _, want := range []string{"cannot create the socket", "illegal migration state"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want one that contains %q", err, want)
		}
	}
}
