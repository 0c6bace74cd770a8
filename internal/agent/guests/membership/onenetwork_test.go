package membership

import (
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
)

// The store listens on each URL, and cannot bind an address twice.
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

func TestAMemberThatCannotAdmitANodeWithOneNetworkIsRecognized(t *testing.T) {
	node := model.Node{Name: "n2", Mgmt: "10.0.0.2", Cluster: "10.0.0.2"}
	reply := JoinReply{Node: node, Initial: map[string][]string{"n2": PeerURLs(node)}}
	if err := reply.CheckAddresses(); err != nil {
		t.Error(err)
	}
	reply.Initial["n2"] = slices.Repeat(PeerURLs(node), 2)
	if err := reply.CheckAddresses(); err == nil || !strings.Contains(err.Error(), "upgrade") {
		t.Errorf("got %v, want a request to upgrade", err)
	}
}
