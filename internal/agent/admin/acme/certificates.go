package acme

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/acmeconf"
	"sauh.dev/sauh/internal/core/floating"
	"sauh.dev/sauh/internal/core/model"
)

// The store keys of the certificate for the cluster's DNS name, with its private key, and of the api.ACMEOrder by which
// it is renewed.
const (
	clusterCertKey  = model.ConfigPrefix + "priv/cluster-name.pem"
	clusterOrderKey = floating.Prefix + "acme"
)

func (s *Service) nodeRequest() (acmeconf.Request, error) {
	options, _, err := s.d.Config.NodeConfig()
	if err != nil {
		return acmeconf.Request{}, err
	}
	return acmeconf.ParseNode(options)
}

func renewalTime(cert *x509.Certificate) time.Time {
	return acmeconf.RenewalTime(cert.NotBefore, cert.NotAfter)
}

// OrderNodeCertificate implements api.ACMECertificates.
func (s *Service) OrderNodeCertificate(ctx context.Context, renew, force bool) (string, error) {
	r, err := s.nodeRequest()
	current := s.d.NodeCert.Leaf()
	switch {
	case err != nil:
		return "", err
	case len(r.Domains) == 0:
		return "", model.Errorf(model.ErrInvalid, "node %s has no ACME domain; name one with "+
			"'sauh node certificate order %[1]s --domain NAME', or in the option acmedomain0", s.d.Node)
	case renew && current == nil:
		return "", model.Errorf(model.ErrNotFound, "node %s has no certificate to renew; order one", s.d.Node)
	case force || current == nil:
	case !renew:
		return "", model.Invalidf("force", "this node already has a custom certificate; use force to replace it")
	case time.Now().Before(renewalTime(current)):
		return "", model.Invalidf("force",
			"the certificate is not due for renewal before %s; use force to renew it now",
			renewalTime(current).UTC().Format(time.DateOnly))
	}
	o, err := s.prepare(r)
	if err != nil {
		return "", err
	}
	typ := "acmenewcert"
	if renew {
		typ = "acmerenew"
	}
	return s.d.Tasks.Start(ctx, typ, "", func(ctx context.Context, t *task.Task) error {
		return s.issueForNode(ctx, t, o)
	})
}

func (s *Service) issueForNode(ctx context.Context, t *task.Task, o order) error {
	text, err := s.issue(ctx, t, o)
	if err != nil {
		return err
	}
	return s.d.NodeCert.SetFromACME(text)
}

// RevokeNodeCertificate implements api.ACMECertificates.
func (s *Service) RevokeNodeCertificate(ctx context.Context) (string, error) {
	cert := s.d.NodeCert.Leaf()
	if cert == nil {
		return "", model.Errorf(model.ErrNotFound, "node %s has no custom certificate", s.d.Node)
	}
	r, err := s.nodeRequest()
	if err != nil {
		return "", err
	}
	c, _, err := s.login(r.Account)
	if err != nil {
		return "", err
	}
	return s.start(ctx, "acmerevoke", "", func(ctx context.Context, _ *task.Task) error {
		if err := revoke(ctx, c, cert); err != nil {
			return fmt.Errorf("%w; to only stop using it, run 'sauh node certificate remove %s'", err, s.d.Node)
		}
		return s.d.NodeCert.Remove()
	})
}

func (s *Service) clusterCert() *tls.Certificate {
	cert, _ := storecache.Decode(s.d.Cache.Snapshot(), clusterCertKey, certs.ParseWithKey) // an invalid one is replaced
	return cert.Value
}

// ForName returns the certificate of the cluster's name if it covers name, or nil.
func (s *Service) ForName(name string) *tls.Certificate {
	if cert := s.clusterCert(); cert != nil && cert.Leaf.VerifyHostname(name) == nil {
		return cert
	}
	return nil
}

// clusterOrder returns the order with which the certificate for the cluster's name was obtained, and whether there is
// one.
func (s *Service) clusterOrder() (api.ACMEOrder, bool) {
	o, _ := storecache.Get[api.ACMEOrder](s.d.Cache.Snapshot(), clusterOrderKey) // a damaged record counts as none
	return o.Value, o.Value.Account != ""
}

// ClusterCertificate implements api.ACMECertificates.
func (s *Service) ClusterCertificate() api.ClusterCertificate {
	info := api.ClusterCertificate{Names: []string{}}
	info.ACMEOrder, _ = s.clusterOrder()
	if cert := s.clusterCert(); cert != nil {
		info.Names, info.Issuer = cert.Leaf.DNSNames, cert.Leaf.Issuer.String()
		info.NotAfter, info.Renewal = cert.Leaf.NotAfter.Unix(), renewalTime(cert.Leaf).Unix()
	}
	return info
}

const orderPath = "acme/cluster"

type forwardedOrder struct {
	api.ACMEOrder
	User string `json:"user"`
}

// Register serves the orders that other nodes forward to the node that holds the cluster address, the floating IP
// address of the web UI and the API.
func (s *Service) Register(p *peer.Client) {
	p.Handle("peer/"+orderPath, func(ctx context.Context, _ string, r forwardedOrder) (string, error) {
		return s.orderHere(api.WithUser(ctx, r.User), r.ACMEOrder)
	})
}

// OrderClusterCertificate implements api.ACMECertificates. It forwards the order to the node that holds the cluster
// address, because an HTTP challenge reaches only that node.
func (s *Service) OrderClusterCertificate(ctx context.Context, o api.ACMEOrder) (string, error) {
	if st := s.d.Address(); st.Name != "" && st.Holder != "" && st.Holder != s.d.Node {
		return s.d.Peers.Call[string](ctx, st.Holder, orderPath, forwardedOrder{o, api.UserOf(ctx)})
	}
	return s.orderHere(ctx, o)
}

func (s *Service) orderHere(ctx context.Context, params api.ACMEOrder) (string, error) {
	o, err := s.prepareCluster(params)
	if err != nil {
		return "", err
	}
	return s.d.Tasks.Start(ctx, "acmenewcert", "cluster", func(ctx context.Context, t *task.Task) error {
		return s.issueForCluster(ctx, t, o)
	})
}

func (s *Service) prepareCluster(params api.ACMEOrder) (order, error) {
	name := s.d.Address().Name
	if name == "" {
		return order{}, model.Errorf(model.ErrInvalid, "the cluster has no DNS name; set one with "+
			"'sauh cluster address set CIDR --name NAME'")
	}
	d, err := acmeconf.NewDomain("plugin", name, params.Plugin, params.Alias)
	if err != nil {
		return order{}, err
	}
	return s.prepare(acmeconf.Request{
		Account: cmp.Or(params.Account, acmeconf.DefaultAccount), Domains: []acmeconf.Domain{d},
	})
}

func (s *Service) issueForCluster(ctx context.Context, t *task.Task, o order) error {
	text, err := s.issue(ctx, t, o)
	if err != nil {
		return err
	}
	params := api.ACMEOrder{Account: o.Account, Plugin: o.Domains[0].Plugin, Alias: o.Domains[0].Alias}
	return s.setCluster(ctx, text, state.MustJSON(params))
}

func (s *Service) setCluster(ctx context.Context, cert, params []byte) error {
	return s.edit(ctx, "save the cluster's certificate", []string{clusterCertKey, clusterOrderKey},
		func([][]byte) ([][]byte, error) { return [][]byte{cert, params}, nil })
}

// RevokeClusterCertificate implements api.ACMECertificates. It stops using and renewing the certificate even if the
// certificate authority cannot be reached.
func (s *Service) RevokeClusterCertificate(ctx context.Context) (string, error) {
	params, ordered := s.clusterOrder()
	cert := s.clusterCert()
	if cert == nil && !ordered {
		return "", model.Errorf(model.ErrNotFound, "the cluster's name has no ACME certificate")
	}
	return s.start(ctx, "acmerevoke", "cluster", func(ctx context.Context, t *task.Task) error {
		if err := s.setCluster(ctx, nil, nil); err != nil || cert == nil {
			return err
		}
		c, _, err := s.login(params.Account)
		if err == nil {
			err = revoke(ctx, c, cert.Leaf)
		}
		if err != nil {
			t.Logf("WARN: the certificate was removed, but stays valid until it expires: %v", err)
		}
		return nil
	})
}
