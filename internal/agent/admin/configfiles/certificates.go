package configfiles

import (
	"context"
	"log/slog"
	"os"
	"path"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/model"
)

// Proxmox VE's certificate files. All but rootCA are in a node's directory.
const (
	rootCA      = "pve-root-ca.pem"
	nodeCert    = "pve-ssl.pem"
	customChain = "pveproxy-ssl.pem"
	customKey   = "pveproxy-ssl.key"
)

var _ configfs.Provider = (*Service)(nil)

func (c *Service) ownFile(name string) string { return "nodes/" + c.Node + "/" + name }

func isCustomCertificate(file string) bool {
	dir, name := path.Split(file)
	return isNodeConfig(dir+"config") && (name == customChain || name == customKey)
}

// Provided implements configfs.Provider.
func (c *Service) Provided(file string) (data []byte) {
	switch file {
	case rootCA:
		kv, _ := c.Cache.Snapshot().Get(state.CACertKey)
		data = kv.Value
	case c.ownFile(nodeCert):
		data, _ = os.ReadFile(c.NodeCertFile) // `sauh doctor` reports the error
	case c.ownFile(customChain):
		data, _ = c.Certificate.PEM()
	case c.ownFile(customKey):
		_, data = c.Certificate.PEM()
	}
	return data
}

// deleteProvided handles the deletion of a file that is provided and not stored.
func (c *Service) deleteProvided(file string) error {
	if isCustomCertificate(file) {
		return c.Certificate.RemoveKeepingFiles() // install(1) unlinks the second file after writing the first
	}
	return model.Errorf(configfs.ErrImmutable,
		"this file is managed by Sauh; renew it with 'pvecm updatecerts --force'")
}

func (c *Service) certificateFiles() (chain, key []byte) {
	s := c.Cache.Snapshot()
	chainFile, _ := s.Get(model.ConfigPrefix + c.ownFile(customChain))
	keyFile, _ := s.Get(model.ConfigPrefix + c.ownFile(customKey))
	return chainFile.Value, keyFile.Value
}

// Run serves the certificate in this node's files until ctx is done. Any node can write them.
func (c *Service) Run(ctx context.Context) {
	changed, stop := c.Cache.Subscribe(model.ConfigPrefix + c.ownFile("pveproxy-ssl."))
	defer stop()
	for level := slog.LevelWarn; ; level = slog.LevelInfo { // later, an error is normal until both files are written
		c.serveCertificate(ctx, false, level)
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (c *Service) serveCertificate(ctx context.Context, justWritten bool, level slog.Level) {
	if err := c.Certificate.FollowFiles(c.certificateFiles, justWritten); err != nil {
		c.Log.Log(ctx, level, customChain+" is not served", "err", err)
	}
}

// certificateProblem returns why one of this node's certificate files is not served, or "".
func (c *Service) certificateProblem(file string) string {
	switch chain, key := c.certificateFiles(); {
	case file == c.ownFile(customKey) && len(chain) == 0:
		return "the key has no effect until " + customChain + " is written"
	case file == c.ownFile(customChain):
		if err := c.Certificate.CheckFiles(chain, key); err != nil {
			return "it is not served with the present " + customKey + ": " + err.Error()
		}
	}
	return ""
}

// DropCertificateFiles deletes this node's certificate files. It needs quorum only if there are any.
func (c *Service) DropCertificateFiles(ctx context.Context) error {
	if chain, key := c.certificateFiles(); len(chain)+len(key) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	keys := []string{model.ConfigPrefix + c.ownFile(customChain), model.ConfigPrefix + c.ownFile(customKey)}
	err := state.EditKeys(ctx, c.Store, "delete "+customChain, keys, func([][]byte) ([][]byte, error) {
		return [][]byte{nil, nil}, nil
	})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, c.Store, c.Cache, keys[0])
}
