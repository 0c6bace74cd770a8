package access

import (
	"crypto/hmac"
	"crypto/sha1" //nolint:gosec // what authenticator apps use; RFC 6238
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base32"
	"encoding/binary"
	"fmt"
	"hash"
	"net/url"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// TOTP is a secret shared with an authenticator app, which shows a new code each Period (RFC 6238).
type TOTP struct {
	Secret    []byte
	Digits    int    // 6 to 8
	Period    int64  // seconds
	Algorithm string // SHA1, SHA256 or SHA512
}

// ParseTOTP parses the URI that apps scan as a QR code, "otpauth://totp/Sauh:joe@pve?secret=…".
func ParseTOTP(uri string) (TOTP, error) {
	invalid := func(why string) (TOTP, error) {
		return TOTP{}, model.Invalidf("totp", "invalid otpauth://totp/ URI: %s", why)
	}
	u, err := url.Parse(uri)
	if err != nil || u.Scheme != "otpauth" || u.Host != "totp" {
		return invalid("it must start with otpauth://totp/") // omit the URI, which contains the secret
	}
	q := u.Query()
	t := TOTP{Digits: 6, Period: 30, Algorithm: "SHA1"}
	t.Secret, err = base32.StdEncoding.WithPadding(base32.NoPadding).
		DecodeString(strings.ToUpper(strings.TrimRight(q.Get("secret"), "=")))
	if err != nil || len(t.Secret) < 10 {
		return invalid("the secret must be Base32-encoded and at least 80 bits long")
	}
	if s := q.Get("digits"); s != "" {
		t.Digits, err = strconv.Atoi(s)
	}
	if err != nil || t.Digits < 6 || t.Digits > 8 {
		return invalid("digits must be 6, 7 or 8")
	}
	if s := q.Get("period"); s != "" {
		t.Period, err = strconv.ParseInt(s, 10, 64)
	}
	if err != nil || t.Period < 10 || t.Period > 120 {
		return invalid("period must be 10 to 120 seconds")
	}
	if s := q.Get("algorithm"); s != "" {
		t.Algorithm = strings.ToUpper(s)
	}
	if t.hash() == nil {
		return invalid("algorithm must be SHA1, SHA256 or SHA512")
	}
	return t, nil
}

// URI is the inverse of [ParseTOTP].
func (t TOTP) URI(issuer, account string) string {
	q := url.Values{
		"secret": {base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(t.Secret)},
		"issuer": {issuer}, "digits": {strconv.Itoa(t.Digits)}, "period": {strconv.FormatInt(t.Period, 10)},
		"algorithm": {t.Algorithm},
	}
	return "otpauth://totp/" + url.PathEscape(issuer+":"+account) + "?" + strings.ReplaceAll(q.Encode(), "+", "%20")
}

func (t TOTP) hash() func() hash.Hash {
	return map[string]func() hash.Hash{"SHA1": sha1.New, "SHA256": sha256.New, "SHA512": sha512.New}[t.Algorithm]
}

// Code returns the code for a period, counted from 1970.
func (t TOTP) Code(period int64) string {
	h := hmac.New(t.hash(), t.Secret)
	_ = binary.Write(h, binary.BigEndian, period) // writes to a hash cannot fail
	sum := h.Sum(nil)
	n := binary.BigEndian.Uint32(sum[sum[len(sum)-1]&0x0f:]) & 0x7fffffff
	mod := uint32(1)
	for range t.Digits {
		mod *= 10
	}
	return fmt.Sprintf("%0*d", t.Digits, n%mod)
}

// Check accepts the code of the current, previous or next period if that period is later than after, and returns the
// period.
func (t TOTP) Check(code string, now time.Time, after int64) (period int64, ok bool) {
	current := now.Unix() / t.Period
	for p := current - 1; p <= current+1; p++ {
		if hmac.Equal([]byte(t.Code(p)), []byte(code)) && p > after {
			return p, true
		}
	}
	return 0, false
}
