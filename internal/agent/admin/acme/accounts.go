package acme

import (
	"cmp"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"golang.org/x/crypto/acme"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/acmeconf"
	"sauh.dev/sauh/internal/core/model"
)

const accountPrefix = model.ConfigPrefix + acmeconf.Dir

// account is a file in acmeconf.Dir, in Proxmox VE's format.
type account struct {
	api.ACMEAccount
	Key string `json:"key"` // PEM
}

// ACMEAccounts implements api.ACMEAccounts.
func (s *Service) ACMEAccounts() []api.ACMEAccountName {
	names := []api.ACMEAccountName{}
	for kv := range s.d.Cache.Snapshot().All(accountPrefix) {
		if name := strings.TrimPrefix(kv.Key, accountPrefix); acmeconf.CheckID("name", name) == nil {
			names = append(names, api.ACMEAccountName{Name: name})
		}
	}
	return names
}

func (s *Service) account(name string) (a account, err error) {
	kv, ok := s.d.Cache.Snapshot().Get(accountPrefix + name)
	if !ok || acmeconf.CheckID("name", name) != nil { // Proxmox VE clients match on the start of this error
		return a, model.Errorf(model.ErrNotFound, "ACME account config file '%s' does not exist; register it with "+
			"'sauh acme account add'", name)
	}
	if json.Unmarshal(kv.Value, &a) != nil || a.Directory == "" {
		return a, errDamagedAccount(name)
	}
	return a, nil
}

func errDamagedAccount(name string) error {
	return fmt.Errorf("ACME account '%s' cannot be read; delete /etc/sauh/cluster/%s%[1]s, and register it again",
		name, acmeconf.Dir)
}

// ACMEAccount implements api.ACMEAccounts.
func (s *Service) ACMEAccount(name string) (api.ACMEAccount, error) {
	a, err := s.account(name)
	return a.ACMEAccount, err
}

// login returns the client of an account.
func (s *Service) login(name string) (*acme.Client, account, error) {
	a, err := s.account(name)
	if err != nil {
		return nil, a, err
	}
	c := s.client(a.Directory)
	if c.Key, c.KID = parseKey(a.Key), acme.KeyID(a.Location); c.Key == nil {
		return nil, a, errDamagedAccount(name)
	}
	return c, a, nil
}

// parseKey parses an account's private key, including the RSA keys of Proxmox VE. It returns nil for an invalid key.
func parseKey(text string) crypto.Signer {
	block, _ := pem.Decode([]byte(text))
	if block == nil {
		return nil
	}
	if key, err := x509.ParseECPrivateKey(block.Bytes); err == nil {
		return key
	}
	if key, err := x509.ParsePKCS1PrivateKey(block.Bytes); err == nil {
		return key
	}
	key, _ := x509.ParsePKCS8PrivateKey(block.Bytes) // nil after an error
	signer, _ := key.(crypto.Signer)
	return signer
}

func newKey() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

func checkDirectory(directory string) error {
	if u, err := url.Parse(directory); err != nil || u.Scheme != "https" || u.Host == "" || u.User != nil {
		return model.Invalidf("directory", "must be an https URL without a password, such as %s", api.LetsEncrypt)
	}
	return nil
}

// ACMEMeta implements api.ACMEAccounts.
func (s *Service) ACMEMeta(ctx context.Context, directory string) (api.ACMEMeta, error) {
	if err := checkDirectory(directory); err != nil {
		return api.ACMEMeta{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	d, err := s.client(directory).Discover(ctx)
	if _, untrusted := errors.AsType[x509.UnknownAuthorityError](err); untrusted {
		return api.ACMEMeta{}, fmt.Errorf("the certificate of %s is from an unknown CA; copy that CA's to "+
			"/usr/local/share/ca-certificates/NAME.crt on every node, and run update-ca-certificates", directory)
	}
	if _, network := errors.AsType[*url.Error](err); network {
		return api.ACMEMeta{}, fmt.Errorf("%w; check the URL, this node's DNS, and the option http_proxy", err)
	}
	if err != nil || d.OrderURL == "" { // do not quote the response: the URL may point to any server
		return api.ACMEMeta{}, fmt.Errorf("%s is not an ACME directory; its URL usually ends in /directory", directory)
	}
	return api.ACMEMeta{
		TermsOfService: d.Terms, Website: d.Website, CAAIdentities: d.CAA,
		ExternalAccountRequired: d.ExternalAccountRequired,
	}, nil
}

func contacts(emails []string) (urls []string) {
	for _, email := range emails {
		urls = append(urls, "mailto:"+email)
	}
	return urls
}

// RegisterACMEAccount implements api.ACMEAccounts.
func (s *Service) RegisterACMEAccount(ctx context.Context, r api.ACMERegistration) (string, error) {
	if err := cmp.Or(acmeconf.CheckID("name", r.Name), checkDirectory(r.Directory)); err != nil {
		return "", err
	}
	exists := model.Errorf(model.ErrExists, "ACME account config file '%s' already exists", r.Name)
	if _, taken := s.d.Cache.Snapshot().Get(accountPrefix + r.Name); taken {
		return "", exists
	}
	request := &acme.Account{Contact: contacts(r.Emails)}
	if r.EABKeyID != "" { // providers use different base64 variants
		key, err := base64.RawURLEncoding.DecodeString(strings.NewReplacer("+", "-", "/", "_", "=",
			"").Replace(r.EABKey))
		if err != nil || len(key) == 0 {
			return "", model.Invalidf("eab-hmac-key", "must be in base64, as the certificate authority shows it")
		}
		request.ExternalAccountBinding = &acme.ExternalAccountBinding{KID: r.EABKeyID, Key: key}
	}
	return s.start(ctx, "acmeregister", r.Name, func(ctx context.Context, t *task.Task) error {
		a, err := s.register(ctx, r, request)
		if err != nil {
			return err
		}
		t.Logf("registered %s", a.Location)
		return s.editAccount(ctx, r.Name, func(old []byte) ([]byte, error) {
			if old != nil {
				return nil, exists
			}
			return state.MustJSON(a), nil
		})
	})
}

func (s *Service) register(ctx context.Context, r api.ACMERegistration, request *acme.Account) (a account, err error) {
	meta, err := s.ACMEMeta(ctx, r.Directory)
	switch {
	case err != nil:
		return a, err
	case meta.TermsOfService != "" && meta.TermsOfService != r.TOS:
		return a, fmt.Errorf("read the terms of service at %s, and accept them by passing that URL as tos_url",
			meta.TermsOfService)
	case meta.ExternalAccountRequired && r.EABKeyID == "":
		return a, errors.New("this certificate authority requires external account binding; pass its key ID and key")
	}
	key, err := newKey()
	if err != nil {
		return a, err
	}
	c := s.client(r.Directory)
	c.Key = key
	got, err := c.Register(ctx, request, acme.AcceptTOS)
	if err != nil {
		return a, fmt.Errorf("register at %s: %w", r.Directory, err)
	}
	text, err := certs.EncodeKey(key)
	return account{
		Key:     string(text),
		Account: contactOf(got), Directory: r.Directory, Location: got.URI, TOS: meta.TermsOfService,
	}, err
}

func contactOf(a *acme.Account) api.ACMEContact {
	return api.ACMEContact{Contact: append([]string{}, a.Contact...), Status: a.Status}
}

func (s *Service) editAccount(ctx context.Context, name string, f func(old []byte) ([]byte, error)) error {
	return s.edit(ctx, "save ACME account "+name, []string{accountPrefix + name}, func(old [][]byte) ([][]byte, error) {
		next, err := f(old[0])
		return [][]byte{next}, err
	})
}

// changeAccount runs a task with an account's client. f returns the account to save, or nil to delete it.
func (s *Service) changeAccount(
	ctx context.Context, typ, name string, f func(context.Context, *acme.Client, account) ([]byte, error),
) (string, error) {
	c, a, err := s.login(name)
	if err != nil {
		return "", err
	}
	return s.start(ctx, typ, name, func(ctx context.Context, _ *task.Task) error {
		next, err := f(ctx, c, a)
		if err != nil {
			return err
		}
		return s.editAccount(ctx, name, func(old []byte) ([]byte, error) {
			var now account
			if json.Unmarshal(old, &now) != nil || now.Key != a.Key {
				return nil, model.Errorf(model.ErrConflict, "ACME account '%s' was replaced meanwhile", name)
			}
			return next, nil
		})
	})
}

// UpdateACMEAccount implements api.ACMEAccounts.
func (s *Service) UpdateACMEAccount(ctx context.Context, name string, emails []string) (string, error) {
	return s.changeAccount(ctx, "acmeupdate", name, func(
		ctx context.Context, c *acme.Client, a account,
	) ([]byte, error) {
		got, err := c.UpdateReg(ctx, &acme.Account{Contact: contacts(emails)})
		if err != nil {
			return nil, fmt.Errorf("update the account at %s: %w", a.Directory, err)
		}
		a.Account = contactOf(got)
		return state.MustJSON(a), nil
	})
}

// DeactivateACMEAccount implements api.ACMEAccounts.
func (s *Service) DeactivateACMEAccount(ctx context.Context, name string) (string, error) {
	return s.changeAccount(ctx, "acmedeactivate", name, func(
		ctx context.Context, c *acme.Client, a account,
	) ([]byte, error) {
		if err := c.DeactivateReg(ctx); err != nil {
			return nil, fmt.Errorf("deactivate the account at %s: %w; to only forget it, delete /etc/sauh/cluster/%s%s",
				a.Directory, err, acmeconf.Dir, name)
		}
		return nil, nil
	})
}
