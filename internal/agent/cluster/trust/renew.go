package trust

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// Renewer renews this node's certificate and the cluster's CA, and records the certificate in the node's record. The
// CA's key is in the node's copy of the store, so a renewal needs neither quorum nor a valid certificate.
type Renewer struct {
	Node  string
	Log   *slog.Logger
	Store store.Store
	Cache *storecache.Cache
	Certs *certs.Keeper
	Now   func() time.Time
}

const (
	// checkEvery is how soon the node presents a CA certificate that another node renewed. A check reads only memory.
	checkEvery = 5 * time.Second
	// warnEvery limits the log of a renewal that keeps failing.
	warnEvery = time.Hour
)

// Run renews and records certificates until ctx is done.
func (r Renewer) Run(ctx context.Context) {
	var warned time.Time
	for ctx.Err() == nil {
		if err := r.RenewDue(); err != nil && time.Since(warned) > warnEvery {
			r.Log.Error("cannot renew the node certificate", "err", err)
			warned = time.Now()
		}
		if err := r.Publish(ctx); err != nil {
			r.Log.Debug("cannot record the node certificate yet", "err", err)
		}
		wait.Sleep(ctx, checkEvery)
	}
}

// RenewDue renews what expires soon or has expired. It changes only this node's files.
func (r Renewer) RenewDue() error {
	if err := r.updateCA(); err != nil {
		return err
	}
	if r.Certs.Cert().NotAfter.Sub(r.Now()) > certs.NodeRenewal {
		return nil
	}
	return r.Reissue(nil)
}

// Reissue switches the node to a new certificate for these addresses, or for its present ones if addresses is nil.
// It works without quorum, and other members accept the certificate at once.
func (r Renewer) Reissue(addresses []string) error {
	if err := r.Certs.Renew(r.caKey(), addresses, r.Now()); err != nil {
		return fmt.Errorf("renew the certificate of node %s: %w", r.Node, err)
	}
	r.Log.Info("node certificate renewed", "expires", r.Certs.Cert().NotAfter.Format(time.DateOnly))
	return nil
}

// RenewCertificate implements api.NodeCertificates.
func (r Renewer) RenewCertificate(ctx context.Context) (*x509.Certificate, error) {
	// Publish first: until the node's record has its public key, members accept only its current certificate.
	if err := r.Publish(ctx); err != nil {
		return nil, err
	}
	if err := r.updateCA(); err != nil {
		return nil, err
	}
	if err := r.Reissue(nil); err != nil {
		return nil, err
	}
	if err := r.Publish(ctx); err != nil {
		r.Log.Info("the new certificate will be recorded later", "err", err)
	}
	return r.Certs.Cert(), nil
}

func (r Renewer) caKey() []byte {
	kv, _ := r.Cache.Snapshot().Get(state.CAKeyKey) // a missing key fails to parse
	return kv.Value
}

func (r Renewer) caDue(ca *x509.Certificate) bool { return ca.NotAfter.Sub(r.Now()) < certs.CARenewal }

// updateCA takes the CA certificate from the store, or extends it if that one expires soon.
func (r Renewer) updateCA() error {
	own := r.Certs.CA()
	stored, err := storecache.Decode(r.Cache.Snapshot(), state.CACertKey, certs.ParseCert)
	switch {
	case err != nil || stored.Revision == 0: // the node is still joining
		return err
	case !r.caDue(stored.Value) && !stored.Value.Equal(own):
		return r.Certs.SetCA(stored.Value)
	case !r.caDue(own):
		return nil
	}
	ca, err := certs.ParsePair(certs.EncodeCert(own), r.caKey())
	if err != nil {
		return fmt.Errorf("read the key of the cluster CA: %w", err)
	}
	extended, err := ca.Extended(r.Now())
	if err != nil {
		return err
	}
	r.Log.Info("cluster CA renewed", "expires", extended.NotAfter.Format(time.DateOnly))
	return r.Certs.SetCA(extended)
}

// Publish writes the node's key and certificate to its record, and a renewed CA certificate to the store.
func (r Renewer) Publish(ctx context.Context) error {
	snap := r.Cache.Snapshot()
	if ca, err := storecache.Decode(snap, state.CACertKey, certs.ParseCert); err == nil && ca.Revision != 0 &&
		r.caDue(ca.Value) {
		kv, _ := snap.Get(state.CACertKey)
		if next := certs.EncodeCert(r.Certs.CA()); !bytes.Equal(next, kv.Value) {
			if err := r.put(ctx, state.CACertKey, ca.Revision, next); err != nil {
				return err
			}
		}
	}
	rec, err := storecache.Get[model.Node](snap, model.NodePrefix+r.Node)
	if err != nil || rec.Revision == 0 {
		return err
	}
	n, cert := rec.Value, r.Certs.Cert()
	key, fingerprint := certs.KeyID(cert), certs.Fingerprint(cert)
	if n.PublicKey == key && n.Certificate == fingerprint {
		return nil
	}
	n.PublicKey, n.Certificate = key, fingerprint
	return r.put(ctx, model.NodePrefix+r.Node, rec.Revision, state.MustJSON(n))
}

func (r Renewer) put(ctx context.Context, key string, revision int64, value []byte) error {
	written, err := r.Store.Txn(ctx, store.Txn{
		If: []store.Cond{{Key: key, Revision: revision}}, Then: []store.Op{store.Put(key, value)},
	})
	if err != nil {
		return state.WriteError("record the certificate of node "+r.Node, err)
	}
	return r.Cache.Await(ctx, written)
}
