package setup

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"strings"
	"unicode"

	"github.com/ProtonMail/go-crypto/openpgp"

	"sauh.dev/sauh/internal/core/model"
)

const (
	sourceFile = "/etc/apt/sources.list.d/sauh.sources"
	// keyFile is trusted only for that source.
	keyFile = "/etc/apt/keyrings/sauh.asc"
)

// repository plans the APT source of Sauh's package, and a test of it.
func (p *planner) repository(context.Context) error {
	if p.Repository == "" && p.RepositoryKey == "" {
		return nil
	}
	before := len(p.Steps)
	err := p.writeSource()
	if err == nil && len(p.Steps) > before {
		p.runOptional("'sauh cluster update' fails until the repository is reachable and signed with that key",
			"apt-get", "--quiet", "--error-on=any", "--no-list-cleanup", "-o", "Dir::Etc::SourceList="+sourceFile,
			"-o", "Dir::Etc::SourceParts=-", "update")
	}
	return err
}

// WriteSource writes below m.Root only the APT source that [Options.Repository] and [Options.RepositoryKey] describe.
// It is for the image of a system.
func (m Machine) WriteSource(ctx context.Context, address, key string) error {
	p := &planner{Machine: m, Options: Options{Repository: address, RepositoryKey: key}}
	p.Backups = m.backupDir()
	err := p.writeSource()
	for _, s := range p.Steps {
		if err == nil {
			err = s.do(ctx)
		}
	}
	return err
}

func (p *planner) writeSource() error {
	if err := checkRepository(p.Repository); err != nil {
		return err
	}
	if p.RepositoryKey != "" {
		key, err := readPublicKey(p.RepositoryKey)
		if err != nil {
			return err
		}
		if _, err := p.write(keyFile, key); err != nil {
			return err
		}
	} else if !p.exists(keyFile) {
		return model.Invalidf("repository-key", "specify the file with the public key of the repository's publisher")
	}
	_, err := p.write(sourceFile,
		fmt.Sprintf("Types: deb\nURIs: %s\nSuites: ./\nSigned-By: %s\n", p.Repository, keyFile))
	return err
}

func checkRepository(address string) error {
	u, err := url.Parse(address)
	switch {
	case strings.Contains(address, "@") && (err != nil || u.User != nil): // everybody can read the source
		return model.Invalidf("repository", "put the user and password into /etc/apt/auth.conf.d, not into the address")
	case err != nil, strings.ContainsFunc(address, unicode.IsSpace), strings.ContainsAny(address, "?#"):
	case (u.Scheme == "http" || u.Scheme == "https") && u.Host != "", u.Scheme == "file" && u.Host == "" &&
		u.Path != "":
		return nil
	}
	return model.Invalidf("repository",
		"%q is not the address of a directory, such as https://example.com/sauh or file:/mnt/sauh", address)
}

func readPublicKey(file string) (string, error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return "", model.Invalidf("repository-key", "%v", err)
	}
	const remedy = "use the repository's sauh.asc, or the output of 'gpg --armor --export KEY'"
	text := strings.TrimSpace(strings.ReplaceAll(strings.TrimPrefix(string(data), "\ufeff"), "\r\n", "\n")) + "\n"
	if strings.Contains(text, "PRIVATE KEY") {
		return "", model.Invalidf("repository-key", "%s has a private key, which no node may get; %s", file, remedy)
	}
	if keys, err := openpgp.ReadArmoredKeyRing(strings.NewReader(text)); err != nil || len(keys) == 0 {
		return "", model.Invalidf("repository-key", "%s is not an OpenPGP public key in text form; %s", file, remedy)
	}
	return text, nil
}
