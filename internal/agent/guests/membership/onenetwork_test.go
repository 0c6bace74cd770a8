package membership

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/core/model"
)

// etcd listens on each URL, and cannot bind an address twice.
func TestANodeHasOnePeerURLForEachOfItsNetworks(t *testing.T) {
	for cluster, want := range map[string][]string{
		"10.0.0.1": {"https://10.0.0.1:2380"},
		"10.0.1.1": {"https://10.0.1.1:2380", "https://10.0.0.1:2380"},
	} {
		if got := PeerURLs(model.Node{Mgmt: "10.0.0.1", Cluster: cluster}); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
}
