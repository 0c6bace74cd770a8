// Package trust decides which certificates belong to members of the cluster, and keeps this node's certificate and the
// cluster's CA from expiring.
//
// Invariant: the CA's signature is not enough for access to the API, because removed nodes know the CA's key. A
// certificate is accepted only if its key is in its node's record, or if a member has endorsed it for a join that this
// node's store cache has not seen yet. Start reading with [Verifier.Member].
package trust

import (
	"crypto/x509"
	"slices"
	"strconv"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/model"
)

// Verifier checks certificates, which TLS has verified against the CA, against this node's view of the cluster.
type Verifier struct {
	Cache *storecache.Cache
	// Own returns this node's certificate.
	Own func() *x509.Certificate
}

// Member refuses a certificate that is not that of a current member.
func (v Verifier) Member(cert *x509.Certificate) error {
	snap := v.Cache.Snapshot()
	if recorded(snap, cert) {
		return nil
	}
	// if the record cannot be decoded, no endorsement matches
	cluster, _ := storecache.Get[model.Cluster](snap, model.ClusterKey)
	if certs.AdmittedSince(cert, MembershipOf(cluster.Value, cluster.Revision), func(key string) bool {
		return slices.ContainsFunc(v.nodes(), func(n model.Node) bool { return n.PublicKey == key })
	}) {
		return nil
	}
	return model.Errorf(model.ErrForbidden, "the certificate for %s does not belong to a member of cluster %s",
		strconv.Quote(cert.Subject.CommonName), cluster.Value.Name)
}

// Peer is like Member, for the nodes that this node needs in order to catch up: its etcd peers and the agents that it
// calls. Until the store cache contains this node's own join, and with it the members' keys, the CA's signature is
// enough.
func (v Verifier) Peer(cert *x509.Certificate) error {
	err := v.Member(cert)
	if err == nil || !recorded(v.Cache.Snapshot(), v.Own()) {
		return nil
	}
	return err
}

// StorePeer is Peer for etcd's peer port. listed means that etcd has a member with the certificate's name. Such a
// member is accepted without a node record, because a leaving node deletes its record first, and is needed for quorum
// until it has left etcd, too.
func (v Verifier) StorePeer(cert *x509.Certificate, listed bool) error {
	if _, exists := v.Cache.Snapshot().Get(model.NodePrefix + cert.Subject.CommonName); listed && !exists {
		return nil
	}
	return v.Peer(cert)
}

func (v Verifier) nodes() []model.Node { return state.Roster{Cache: v.Cache}.Nodes() }

// recorded reports whether the certificate is the one that its node's record describes.
func recorded(snap storecache.Snapshot, cert *x509.Certificate) bool {
	rec, err := storecache.Get[model.Node](snap, model.NodePrefix+cert.Subject.CommonName)
	switch n := rec.Value; {
	case err != nil || rec.Revision == 0:
		return false
	case n.PublicKey != "":
		return n.PublicKey == certs.KeyID(cert)
	default: // Sauh 0.1.0a stored no key, and the node needs its peers to record one
		return n.Certificate == certs.Fingerprint(cert)
	}
}

// MembershipOf identifies a version of the member list by the revision of the cluster's record, which each join writes.
func MembershipOf(cluster model.Cluster, revision int64) certs.Membership {
	return certs.Membership{Scope: cluster.UUID, Version: revision}
}
