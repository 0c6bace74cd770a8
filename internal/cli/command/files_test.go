package command_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/testutil/textvariants"
)

func TestSecretsOnStandardInputAreReadInAnyEncoding(t *testing.T) {
	const secret = " Pass wörd "
	for name, text := range textvariants.Encodings(secret + "\n") {
		line, err1 := (&command.Env{Stdin: strings.NewReader(text)}).ReadSecret("password")
		all, err2 := (&command.Env{Stdin: strings.NewReader(text)}).ReadPassword("sauh")
		if line != secret || all != secret {
			t.Errorf("%s: got %q, %v and %q, %v", name, line, err1, all, err2)
		}
	}
}

func TestKeyPassedAsFileNameIsNotLeakedInError(t *testing.T) {
	for value, want := range map[string]string{
		"-----BEGIN EC PRIVATE KEY-----\nSECRET": "this is a private key", "ssh-rsa AAAASECRET": "takes a file name",
	} {
		_, err := command.ReadSSHKeys(value)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
