package voting

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/model"
)

// MembershipQuery asks whether a node is still in the cluster. It is sent without a certificate, which a removed node
// could not use; the cluster's UUID keeps outsiders from probing for node names.
type MembershipQuery struct {
	Cluster string `json:"cluster"` // UUID
	Node    string `json:"node"`
	Joined  int64  `json:"joined"` // distinguishes the node from a later one of the same name
}

// MembershipStatus is the response to a [MembershipQuery].
type MembershipStatus struct {
	Removed bool     `json:"removed"`
	Members []string `json:"members,omitempty"` // the IDs of the store's members
}

// members lists the members of the store.
type members interface {
	store.Store
	Members(ctx context.Context) ([]etcd.Member, error)
}

// CheckMembership answers a [MembershipQuery] for the cluster with that UUID. It needs quorum.
func CheckMembership(ctx context.Context, st members, cluster string, q MembershipQuery) (MembershipStatus, error) {
	if q.Cluster != cluster {
		return MembershipStatus{}, model.Invalidf("cluster", "this node is in another cluster")
	}
	rec, err := storecache.Read[model.Node](ctx, st, model.NodePrefix+q.Node)
	if err != nil {
		return MembershipStatus{}, err
	}
	if rec.Revision == 0 || rec.Value.Joined > q.Joined {
		return MembershipStatus{Removed: true}, nil
	}
	all, err := st.Members(ctx)
	var s MembershipStatus
	for _, m := range all {
		s.Members = append(s.Members, m.ID)
	}
	return s, err
}

const (
	// queryNodes is how many nodes one call of Verify queries, which limits the traffic in a large cluster without
	// quorum.
	queryNodes   = 2
	queryTimeout = 3 * time.Second
)

// Verify implements hybrid.Config.Verify.
func (d *Directory) Verify(ctx context.Context) ([]string, error) {
	voters, others := d.Nodes()
	//nolint:gocritic // both slices are copies
	nodes := append(voters, others...)
	//nolint:gosec // spreads the load
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	errs := []error{store.ErrNoQuorum}
	for _, node := range nodes[:min(queryNodes, len(nodes))] {
		s, err := d.query(ctx, node)
		switch {
		case err != nil:
			errs = append(errs, err)
		case s.Removed:
			return nil, etcd.ErrRemoved
		default:
			return s.Members, nil
		}
	}
	return nil, errors.Join(errs...)
}

func (d *Directory) query(ctx context.Context, node string) (MembershipStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	tr := d.newTransport(node, &tls.Config{
		MinVersion: tls.VersionTLS13, RootCAs: d.tls.RootCAs, VerifyConnection: d.tls.VerifyConnection,
	})
	defer tr.CloseIdleConnections()
	q := MembershipQuery{Cluster: d.cluster, Node: d.self.Name, Joined: d.self.Joined}
	resp, err := post(ctx, tr, peer.MembershipPath, bytes.NewReader(state.MustJSON(q)))
	if err != nil {
		return MembershipStatus{}, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return MembershipStatus{}, fmt.Errorf("node %s returned %s", node, resp.Status)
	}
	var out peer.Response[MembershipStatus]
	if err := json.NewDecoder(io.LimitReader(resp.Body, 1<<16)).Decode(&out); err != nil {
		return MembershipStatus{}, err
	}
	if out.Error != "" {
		return MembershipStatus{}, errors.New(out.Error)
	}
	return out.Data, nil
}
