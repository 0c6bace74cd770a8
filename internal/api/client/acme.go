package client

import (
	"context"
	"maps"
	"net/url"

	"sauh.dev/sauh/internal/api"
)

const (
	acmeAccounts       = "/cluster/acme/account"
	acmePlugins        = "/cluster/acme/plugins"
	clusterCertificate = "/sauh/cluster/certificate"
)

// ACMEAccounts lists the accounts at certificate authorities.
func (c *Client) ACMEAccounts(ctx context.Context) (list []api.ACMEAccountName, err error) {
	return list, c.get(ctx, acmeAccounts, nil, &list)
}

// ACMEAccount describes an account.
func (c *Client) ACMEAccount(ctx context.Context, name string) (a api.ACMEAccount, err error) {
	return a, c.get(ctx, acmeAccounts+"/"+esc(name), nil, &a)
}

// ACMETerms returns the URL of a certificate authority's terms of service, or "".
func (c *Client) ACMETerms(ctx context.Context, directory string) (terms string, err error) {
	return terms, c.get(ctx, "/cluster/acme/tos", values("directory", directory), &terms)
}

// RegisterACMEAccount starts a registration with the parameters of Proxmox VE's API.
func (c *Client) RegisterACMEAccount(ctx context.Context, settings url.Values) (upid string, err error) {
	return upid, c.post(ctx, acmeAccounts, settings, &upid)
}

// DeactivateACMEAccount starts the task that deactivates and deletes an account.
func (c *Client) DeactivateACMEAccount(ctx context.Context, name string) (upid string, err error) {
	return upid, c.del(ctx, acmeAccounts+"/"+esc(name), nil, &upid)
}

// ACMEPlugins lists the challenge plugins.
func (c *Client) ACMEPlugins(ctx context.Context) (list []api.ACMEPlugin, err error) {
	return list, c.get(ctx, acmePlugins, nil, &list)
}

// AddACMEPlugin creates a DNS plugin.
func (c *Client) AddACMEPlugin(ctx context.Context, id string, settings url.Values) error {
	v := values("id", id, "type", "dns")
	maps.Copy(v, settings)
	return c.post(ctx, acmePlugins, v, nil)
}

// SetACMEPlugin changes a plugin.
func (c *Client) SetACMEPlugin(ctx context.Context, id string, settings url.Values) error {
	return c.put(ctx, acmePlugins+"/"+esc(id), settings, nil)
}

// RemoveACMEPlugin deletes a plugin.
func (c *Client) RemoveACMEPlugin(ctx context.Context, id string) error {
	return c.del(ctx, acmePlugins+"/"+esc(id), nil, nil)
}

// SetNodeConfig changes the options of a node.
func (c *Client) SetNodeConfig(ctx context.Context, node string, settings url.Values) error {
	return c.put(ctx, "/nodes/"+esc(node)+"/config", settings, nil)
}

func nodeACME(node string) string { return "/nodes/" + esc(node) + "/certificates/acme/certificate" }

// OrderNodeCertificate starts an order for the domains in a node's options. force replaces its present certificate.
func (c *Client) OrderNodeCertificate(ctx context.Context, node string, force bool) (upid string, err error) {
	v := url.Values{}
	if force {
		v.Set("force", "1")
	}
	return upid, c.post(ctx, nodeACME(node), v, &upid)
}

// RevokeNodeCertificate starts the task that revokes and removes a node's ACME certificate.
func (c *Client) RevokeNodeCertificate(ctx context.Context, node string) (upid string, err error) {
	return upid, c.del(ctx, nodeACME(node), nil, &upid)
}

// ClusterCertificate describes the ACME certificate for the cluster's DNS name.
func (c *Client) ClusterCertificate(ctx context.Context) (cert api.ClusterCertificate, err error) {
	return cert, c.get(ctx, clusterCertificate, nil, &cert)
}

// OrderClusterCertificate starts an order for the cluster's DNS name.
func (c *Client) OrderClusterCertificate(ctx context.Context, o api.ACMEOrder) (upid string, err error) {
	return upid, c.post(ctx, clusterCertificate, values("account", o.Account, "plugin", o.Plugin, "alias", o.Alias),
		&upid)
}

// RevokeClusterCertificate starts the task that revokes and removes that certificate.
func (c *Client) RevokeClusterCertificate(ctx context.Context) (upid string, err error) {
	return upid, c.del(ctx, clusterCertificate, nil, &upid)
}
