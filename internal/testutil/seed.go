package testutil

import (
	"flag"
	"fmt"
	"os"
	"strconv"
	"testing"
)

// seedVariable is the environment variable that replaces the fixed seed, to search for new failures.
const seedVariable = "SAUH_TEST_SEED"

func seed() (uint64, error) {
	text := os.Getenv(seedVariable)
	if text == "" {
		return 1, nil
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil || n == 0 {
		return 0, fmt.Errorf("%s=%s is not a seed: use a positive integer, or unset it", seedVariable, text)
	}
	return n, nil
}

// Seed is the seed of a randomized test: the same in every run, unless SAUH_TEST_SEED names another.
func Seed(t testing.TB) uint64 {
	t.Helper()
	n, err := seed()
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// RunWithRapidSeed is the TestMain of a package that uses rapid. It gives rapid the same seed as Seed, unless the
// command line has -rapid.seed.
func RunWithRapidSeed(m *testing.M) {
	n, err := seed()
	if err == nil {
		err = flag.Set("rapid.seed", strconv.FormatUint(n, 10))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	m.Run()
}
