package certs

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/hex"
	"fmt"
	"time"
)

// Every node has the CA's key, even a removed one, so the CA's signature does not prove membership. Members identify
// each other by their keys instead. A member that was offline does not know the keys of the nodes that joined
// meanwhile, and may need one of them to catch up. The member that admits a node therefore endorses (signs) the new key
// with its own key. The new certificate contains this endorsement, followed by those in the admitting member's
// certificate.

// endorsement says that the holder of Signer admitted a key when the membership was at Version.
type endorsement struct {
	Version   int64
	Signer    []byte // SubjectPublicKeyInfo
	Signature []byte
}

// maxEndorsements bounds the chain. It grows only when a node is admitted by one that was itself admitted.
const maxEndorsements = 16

// endorsementOID is in the arc of RFC 5612, which is not assigned to anyone. Only members read the extension.
func endorsementOID() asn1.ObjectIdentifier {
	return asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 32473, 8006, 1}
}

// KeyID identifies the key of a certificate: the SHA-256 of its SubjectPublicKeyInfo in hexadecimal.
func KeyID(cert *x509.Certificate) string { return keyID(cert.RawSubjectPublicKeyInfo) }

func keyID(info []byte) string {
	sum := sha256.Sum256(info)
	return hex.EncodeToString(sum[:])
}

// Membership identifies a state of a cluster's member list.
type Membership struct {
	// Scope differs between clusters whose versions are not comparable.
	Scope string
	// Version is higher after each join.
	Version int64
}

func (m Membership) digest(key []byte) []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "sauh admission %q %d %x", m.Scope, m.Version, key))
	return sum[:]
}

// Admit is [Pair.Sign] with this node's endorsement. before is the membership right before the join. A nil Keeper
// endorses nothing.
func (k *Keeper) Admit(
	ca Pair, csrPEM []byte, node string, addresses []string, before Membership, now time.Time,
) (*x509.Certificate, error) {
	cert, err := ca.Sign(csrPEM, node, addresses, now)
	if err != nil || k == nil {
		return cert, err
	}
	self := k.current.Load().Node
	signature, err := ecdsa.SignASN1(rand.Reader, self.Key, before.digest(cert.RawSubjectPublicKeyInfo))
	if err != nil {
		return nil, fmt.Errorf("endorse the key of node %s: %w", node, err)
	}
	own := endorsement{before.Version, self.Cert.RawSubjectPublicKeyInfo, signature}
	chain := append([]endorsement{own}, endorsementsIn(self.Cert)...)
	cert.ExtraExtensions = extensionOf(chain[:min(len(chain), maxEndorsements)])
	return ca.create(cert, cert.PublicKey)
}

// AdmittedSince reports whether the certificate's key was admitted at or after the version of known, either by a key
// that isMember accepts or by a node that was itself admitted in this way.
func AdmittedSince(cert *x509.Certificate, known Membership, isMember func(keyID string) bool) bool {
	key := cert.RawSubjectPublicKeyInfo
	chain := endorsementsIn(cert)
	for _, e := range chain[:min(len(chain), maxEndorsements)] {
		parsed, _ := x509.ParsePKIXPublicKey(e.Signer) // an error leaves no key
		signer, ok := parsed.(*ecdsa.PublicKey)
		signed := Membership{Scope: known.Scope, Version: e.Version}
		if !ok || e.Version < known.Version || !ecdsa.VerifyASN1(signer, signed.digest(key), e.Signature) {
			return false
		}
		if key = e.Signer; isMember(keyID(key)) {
			return true
		}
	}
	return false
}

func endorsementsIn(cert *x509.Certificate) (chain []endorsement) {
	for _, ext := range cert.Extensions {
		if ext.Id.Equal(endorsementOID()) {
			if _, err := asn1.Unmarshal(ext.Value, &chain); err != nil {
				return nil
			}
		}
	}
	return chain
}

func extensionOf(chain []endorsement) []pkix.Extension {
	if len(chain) == 0 {
		return nil
	}
	value, _ := asn1.Marshal(chain) // integers and bytes always encode
	return []pkix.Extension{{Id: endorsementOID(), Value: value}}
}
