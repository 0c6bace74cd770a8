package files

import (
	"archive/tar"
	"archive/zip"
	"io"
	"testing"
	"time"
)

func TestAFileFromBefore1980GetsTheEarliestZipDate(t *testing.T) {
	m := zipMember("/", &tar.Header{Typeflag: tar.TypeReg, Name: "/old", ModTime: time.Unix(1, 0)})
	if _, err := zip.NewWriter(io.Discard).CreateHeader(m); err != nil {
		t.Fatal(err)
	}
	if year := 1980 + m.ModifiedDate>>9; year != 1980 { //nolint:staticcheck // Windows reads this field
		t.Errorf("the MS-DOS date is in %d", year)
	}
}
