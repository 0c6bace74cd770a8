package api

import "context"

// The directories of Let's Encrypt.
const (
	LetsEncrypt        = "https://acme-v02.api.letsencrypt.org/directory"
	LetsEncryptStaging = "https://acme-staging-v02.api.letsencrypt.org/directory"
)

// ACMEAccount is an account at a certificate authority, without its key.
type ACMEAccount struct {
	Account   ACMEContact `json:"account"`
	Directory string      `json:"directory"`
	Location  string      `json:"location"`
	TOS       string      `json:"tos,omitempty"`
}

// ACMEContact is what the certificate authority knows about an account.
type ACMEContact struct {
	Contact []string `json:"contact"`
	Status  string   `json:"status"`
}

// ACMEAccountName is a row of the list of accounts.
type ACMEAccountName struct {
	Name string `json:"name"`
}

// ACMERegistration describes a new account.
type ACMERegistration struct {
	Name, Directory, TOS string
	Emails               []string
	// EABKeyID and EABKey bind the account to an external one. The key is in base64.
	EABKeyID, EABKey string
}

// ACMEMeta is a certificate authority's metadata.
type ACMEMeta struct {
	TermsOfService          string   `json:"termsOfService,omitempty"`
	Website                 string   `json:"website,omitempty"`
	CAAIdentities           []string `json:"caaIdentities,omitempty"`
	ExternalAccountRequired bool     `json:"externalAccountRequired"`
}

// ACMEAccounts manages the cluster's ACME accounts. Changes run as tasks, whose IDs they return.
type ACMEAccounts interface {
	ACMEAccounts() []ACMEAccountName
	ACMEAccount(name string) (ACMEAccount, error)
	ACMEMeta(ctx context.Context, directory string) (ACMEMeta, error)
	RegisterACMEAccount(ctx context.Context, r ACMERegistration) (upid string, err error)
	// UpdateACMEAccount sets the contacts. If emails is empty, it only reads them from the certificate authority.
	UpdateACMEAccount(ctx context.Context, name string, emails []string) (upid string, err error)
	DeactivateACMEAccount(ctx context.Context, name string) (upid string, err error)
}

// ACMEPlugin describes an ACME challenge plugin. It omits the plugin's data, which contains credentials.
type ACMEPlugin struct {
	Plugin          string `json:"plugin"`
	Type            string `json:"type"`
	API             string `json:"api,omitempty"`
	Nodes           string `json:"nodes,omitempty"`
	Disable         int    `json:"disable,omitempty"`
	ValidationDelay *int   `json:"validation-delay,omitempty"`
	Digest          string `json:"digest"`
}

// ACMEPlugins manages the challenge plugins.
type ACMEPlugins interface {
	ACMEPlugins() ([]ACMEPlugin, error)
	// EditACMEPlugin adds a plugin of the type newType, or changes one if that is "". Only root@pam may edit a hook.
	EditACMEPlugin(ctx context.Context, id, newType string, e Edit) error
	RemoveACMEPlugin(ctx context.Context, id string) error
}

// ACMEOrder holds the options for ordering the cluster certificate. Empty fields mean the defaults.
type ACMEOrder struct {
	Account string `json:"account,omitempty"`
	Plugin  string `json:"plugin,omitempty"`
	Alias   string `json:"alias,omitempty"`
}

// ClusterCertificate is the ACME certificate for the DNS name of the cluster address, the floating address of the web
// UI and the API.
type ClusterCertificate struct {
	ACMEOrder
	// Names is empty if there is no certificate.
	Names    []string `json:"names"`
	Issuer   string   `json:"issuer,omitempty"`
	NotAfter int64    `json:"notafter,omitempty"` // Unix seconds, like Renewal
	Renewal  int64    `json:"renewal,omitempty"`
}

// ACMECertificates orders certificates, in tasks. A failed order leaves the present certificate in place.
type ACMECertificates interface {
	// OrderNodeCertificate orders a certificate for the domains in this node's configuration. Without force, it refuses
	// to replace an existing certificate or, if renew is set, one that is not yet due for renewal.
	OrderNodeCertificate(ctx context.Context, renew, force bool) (upid string, err error)
	RevokeNodeCertificate(ctx context.Context) (upid string, err error)
	ClusterCertificate() ClusterCertificate
	// OrderClusterCertificate runs on the node that holds the cluster address.
	OrderClusterCertificate(ctx context.Context, o ACMEOrder) (upid string, err error)
	RevokeClusterCertificate(ctx context.Context) (upid string, err error)
}

// ACME combines the interfaces of the ACME client.
type ACME interface {
	ACMEAccounts
	ACMEPlugins
	ACMECertificates
}
