package agent

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store/hybrid"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/joinkey"
	"sauh.dev/sauh/internal/core/model"
)

// Join implements api.Cluster. It asks a member to admit this machine. If it fails, nothing is left here, and the
// member rolls back its side.
func (a *Agent) Join(ctx context.Context, joinKeyText, nodeName string) error {
	return a.join(ctx, joinKeyText, model.Node{Name: nodeName})
}

// JoinAsWitness implements api.Cluster.
func (a *Agent) JoinAsWitness(ctx context.Context, joinKeyText, nodeName string) error {
	return a.join(ctx, joinKeyText, model.Node{Name: nodeName, Witness: true})
}

// join joins the cluster as the node want. An empty name or address defaults to the value in agent.json.
func (a *Agent) join(ctx context.Context, joinKeyText string, want model.Node) error {
	a.leaveIfKeySupersedes(ctx, joinKeyText)
	a.membershipMu.Lock()
	defer a.membershipMu.Unlock()
	if err := a.refuseIfMember(); err != nil {
		return err
	}
	k, err := joinkey.Parse(joinKeyText)
	if err != nil {
		return err
	}
	self, err := a.selfNode(ctx, want.Name, want.Mgmt, want.Cluster)
	if err != nil {
		return err
	}
	self.Witness = want.Witness
	key, csr, err := certs.NewRequest(self.Name, []string{self.Mgmt, self.Cluster})
	if err != nil {
		return fmt.Errorf("generate a key: %w", err)
	}
	reply, err := requestJoin(ctx, k, membership.JoinRequest{ID: k.ID, Secret: k.Secret, Node: self, CSR: string(csr)})
	if err != nil {
		return err
	}
	// An empty PublicKey identifies a cluster that runs Sauh 0.1.0a. That release would also give a witness (a node
	// that only votes), or a node with one network, an etcd configuration that cannot start.
	if reply.Node.PublicKey == "" { // the cluster rolls back the join when this node does not start
		return model.Errorf(model.ErrConflict, "cluster %s runs a release before Sauh %s; upgrade its nodes, and "+
			"join again with a new key", reply.Cluster.Name, ha.MinRelease)
	}
	undo := a.wipeMembership
	defer func() {
		if undo != nil {
			undo()
		}
	}()
	if err := a.saveIssuedCerts(reply, key); err != nil {
		return err
	}
	ms := &nodeconfig.Membership{Node: reply.Node, Cluster: reply.Cluster, Initial: reply.Initial, Existing: true}
	await := (*membership.Service).AwaitVote
	if reply.Node.Joining {
		await, ms.Node.Joining = (*membership.Service).Confirm, false
		if err := hybrid.MarkClient(a.Opts.Paths.StoreData()); err != nil {
			return err
		}
	}
	m, err := a.openMember(ctx, ms)
	if err != nil {
		return fmt.Errorf("start as a member of %s: %w", reply.Cluster.Name, err)
	}
	if err := await(m.Membership, ctx); err != nil {
		m.Close()
		return fmt.Errorf("join %s: %w; this node is unchanged; check `sauh cluster status` on a cluster member and "+
			"retry with a new key", reply.Cluster.Name, err)
	}
	err = m.Membership.CatchUp(ctx)
	if err == nil {
		err = nodeconfig.SaveJSON(a.Opts.Paths.Membership(), ms)
	}
	if err == nil {
		err = a.activate(m) // closes m when it fails
	} else {
		m.Close()
	}
	if err != nil {
		return fmt.Errorf("%w; this node is already a member of %s but cannot operate; run `sauh cluster remove %s` "+
			"on a cluster member", err, reply.Cluster.Name, self.Name)
	}
	undo = nil
	if err := m.Membership.AwaitsUpgrade(); err != nil {
		return fmt.Errorf("joined cluster %s, but %w", reply.Cluster.Name, err)
	}
	return nil
}

// saveIssuedCerts writes the certificates that the cluster sent.
func (a *Agent) saveIssuedCerts(reply membership.JoinReply, key *ecdsa.PrivateKey) error {
	ca, err := certs.ParseCert([]byte(reply.CA))
	if err != nil {
		return fmt.Errorf("cluster CA: %w", err)
	}
	cert, err := certs.ParseCert([]byte(reply.Cert))
	if err != nil {
		return fmt.Errorf("node certificate: %w", err)
	}
	return a.saveCerts(certs.Pair{Cert: cert, Key: key}, ca)
}

// requestJoin sends the request to each address in the key until a member responds. A refusal is final.
func requestJoin(ctx context.Context, k joinkey.Key, r membership.JoinRequest) (membership.JoinReply, error) {
	var last error
	for _, addr := range k.Addresses {
		if !reachable(ctx, addr) {
			last = fmt.Errorf("%s is not responding", addr)
			continue
		}
		reply, err := postJoin(ctx, k.Fingerprint, addr, r)
		var refused *refusal
		if err == nil || errors.As(err, &refused) {
			return reply, err
		}
		if errors.Is(err, certs.ErrMismatch) {
			err = fmt.Errorf("%s does not belong to the cluster that issued this key", addr)
		}
		last = err
	}
	return membership.JoinReply{}, model.Errorf(model.ErrUnavailable, "cannot reach any member of cluster %s: %v; "+
		"check the network and the cluster's addresses, then create a new key on a cluster member "+
		"(`sauh cluster key`, or Nodes > Add node in the web UI)", k.Cluster, last)
}

func reachable(ctx context.Context, addr string) bool {
	d := net.Dialer{Timeout: 2 * time.Second}
	c, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return false
	}
	c.Close()
	return true
}

// refusal is a member's response that rejects the join.
type refusal struct{ error }

func (r *refusal) Unwrap() error { return r.error }

func postJoin(ctx context.Context, fingerprint, addr string, r membership.JoinRequest) (membership.JoinReply, error) {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return membership.JoinReply{}, model.Invalidf("key", "the join key is corrupt: %v; copy it again", err)
	}
	tr := &http.Transport{
		TLSClientConfig: certs.ClientByFingerprint(fingerprint, host, nil),
		TLSNextProto:    map[string]func(string, *tls.Conn) http.RoundTripper{},
	}
	defer tr.CloseIdleConnections()
	client := &http.Client{Transport: tr, Timeout: 20 * time.Second}
	r.Time = time.Now().UnixNano()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+addr+"/api2/json/sauh/join",
		bytes.NewReader(state.MustJSON(r)))
	if err != nil {
		return membership.JoinReply{}, err
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := client.Do(req)
	if err != nil {
		return membership.JoinReply{}, err
	}
	defer resp.Body.Close()
	var out peer.Response[membership.JoinReply]
	if err := json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&out); err != nil {
		return membership.JoinReply{}, fmt.Errorf("%s: %w", addr, err)
	}
	if out.Error != "" {
		return membership.JoinReply{}, &refusal{model.FromKind(out.Kind, out.Error)}
	}
	return out.Data, nil
}

// fetchedKeyLifetime is short because the key is used at once, and stays valid if the join is refused.
const fetchedKeyLifetime = 2 * time.Minute

// JoinWithPassword implements api.Cluster. Problems of this node are reported at once, before it contacts the member.
func (a *Agent) JoinWithPassword(ctx context.Context, r api.PasswordJoin) (upid string, err error) {
	if err := a.refuseIfMember(); err != nil {
		return "", err
	}
	if _, err := a.selfNode(ctx, "", r.Mgmt, r.Cluster); err != nil {
		return "", err
	}
	return a.Tasks.RunTask(ctx, "clusterjoin", func(ctx context.Context, logf func(string, ...any)) error {
		logf("requesting a join key from %s as %s", r.Host, access.Root)
		key, err := client.FetchJoinKey(ctx, r, fetchedKeyLifetime)
		if err != nil {
			return err
		}
		logf("joining the cluster")
		return a.join(ctx, key.Key, model.Node{Mgmt: r.Mgmt, Cluster: r.Cluster})
	})
}
