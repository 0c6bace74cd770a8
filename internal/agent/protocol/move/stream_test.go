package move

import (
	"testing"

	"sauh.dev/sauh/internal/vm/qmp"
)

func TestQEMUWithoutChannelsGetsAURI(t *testing.T) {
	if got := address(qmp.Version{Major: 7, Minor: 2}, "::", "0", true); len(got) != 1 || got["uri"] != "tcp:[::]:0,mptcp=on" {
		t.Errorf("QEMU 7.2: %v", got)
	}
	if got := address(qmp.Version{Major: 8, Minor: 2}, "::", "0", true); len(got) != 1 || got["channels"] == nil {
		t.Errorf("QEMU 8.2: %v", got)
	}
}
