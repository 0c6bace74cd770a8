package imagesource

import (
	"bytes"
	"fmt"

	"github.com/ProtonMail/go-crypto/openpgp"

	"sauh.dev/sauh/internal/core/model"
)

func isArmored(text []byte) bool { return bytes.Contains(text, []byte("-----BEGIN PGP ")) }

// ParseKey converts armored or binary OpenPGP public keys to the form of catalog.Source.Key. Errors: model.ErrInvalid.
func ParseKey(text []byte) ([]byte, error) {
	keys, err := readKeys(text)
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	for _, key := range keys {
		if key.PrivateKey != nil {
			return nil, model.Invalidf("key", "this is a private key; use the output of `gpg --export --armor KEY`")
		}
		if err := key.Serialize(&out); err != nil {
			return nil, model.Invalidf("key", "cannot use this key: %v", err)
		}
	}
	return out.Bytes(), nil
}

func readKeys(text []byte) (openpgp.EntityList, error) {
	read := openpgp.ReadKeyRing
	if isArmored(text) {
		read = openpgp.ReadArmoredKeyRing
	}
	keys, err := read(bytes.NewReader(text))
	if err != nil || len(keys) == 0 {
		return nil, model.Invalidf("key", "not an OpenPGP public key; use the output of `gpg --export --armor KEY`")
	}
	return keys, nil
}

// Fingerprints identifies the keys of a keyring. It returns none for one that cannot be read.
func Fingerprints(keyring []byte) []string {
	keys, _ := readKeys(keyring)
	var all []string
	for _, key := range keys {
		all = append(all, fmt.Sprintf("%X", key.PrimaryKey.Fingerprint))
	}
	return all
}

// verify checks a detached signature. It refuses one by an expired or revoked key.
func verify(keyring, text, signature []byte) error {
	keys, err := readKeys(keyring)
	if err != nil {
		return err
	}
	check := openpgp.CheckDetachedSignature
	if isArmored(signature) {
		check = openpgp.CheckArmoredDetachedSignature
	}
	if _, err := check(keys, bytes.NewReader(text), bytes.NewReader(signature), nil); err != nil {
		return model.Errorf(model.ErrInvalid, "the index has no valid signature by the source's key (%v); "+
			"check the key, or ask the publisher to sign the index again", err)
	}
	return nil
}
