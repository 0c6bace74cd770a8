package network

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestTrafficOfAllInterfacesIsParsed(t *testing.T) {
	got := parseTraffic(`Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
    lo:    3193      29    0    0    0     0          0         0     3193      29    0    0    0     0       0          0
tap100i0:5000000000 11664    0    0    0     0          0         0   943890    9141    0    0    0     0       0          0
`)
	if diff := cmp.Diff(map[string]Bytes{"lo": {3193, 3193}, "tap100i0": {5_000_000_000, 943_890}}, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestTheLoopbackHasTraffic(t *testing.T) {
	all, err := AllTraffic()
	if _, ok := all["lo"]; err != nil || !ok {
		t.Errorf("%v, %v", all, err)
	}
}
