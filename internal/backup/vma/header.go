package vma

import (
	"bytes"
	"encoding/binary"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

func (h Header) validate() error {
	if len(h.Devices) > maxDevices || len(h.Files) > tableEntries {
		return model.Errorf(model.ErrInvalid, "an archive holds at most %d disks and %d files",
			maxDevices, tableEntries)
	}
	for name, data := range h.Files {
		if !validName(name) {
			return model.Errorf(model.ErrInvalid, "invalid file name %q", name)
		}
		if len(data) > maxBlobSize {
			return model.Errorf(model.ErrInvalid,
				"%s has %d bytes, but a VMA archive allows %d: shorten it, or back up to a storage of type kopia",
				name, len(data), maxBlobSize)
		}
	}
	for i, d := range h.Devices {
		if !validName(d.Name) || hasDevice(h.Devices[:i], d.Name) {
			return model.Errorf(model.ErrInvalid, "invalid or repeated device name %q", d.Name)
		}
		if d.Size <= 0 || d.Size > maxDeviceSize || d.Size%SectorSize != 0 {
			return model.Errorf(model.ErrInvalid,
				"%s has %d bytes, but a VMA archive needs a positive multiple of %d up to 256 TiB",
				d.Name, d.Size, SectorSize)
		}
	}
	return nil
}

// validName accepts what is safe in a message and as the name of a file.
func validName(name string) bool {
	const maxLength = 255
	return name != "" && name != "." && name != ".." && len(name) <= maxLength &&
		!strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r > '~' || r == '/' })
}

func hasDevice(devices []Device, name string) bool {
	return slices.ContainsFunc(devices, func(d Device) bool { return d.Name == name })
}

// encode returns the binary header. It numbers the devices from 1.
func (h Header) encode(uuid []byte) ([]byte, error) {
	if err := h.validate(); err != nil {
		return nil, err
	}
	raw := make([]byte, blobsAt+1) // the offset 0 means "no blob"
	put := func(at, value int) { binary.BigEndian.PutUint32(raw[at:], uint32(value)) }
	addBlob := func(pointerAt int, data []byte) {
		put(pointerAt, len(raw)-blobsAt)
		raw = append(binary.LittleEndian.AppendUint16(raw, uint16(len(data))), data...)
	}
	for i, name := range slices.Sorted(maps.Keys(h.Files)) {
		addBlob(fileNamesAt+4*i, []byte(name+"\x00"))
		addBlob(fileDataAt+4*i, h.Files[name])
	}
	for i, d := range h.Devices {
		entry := devicesAt + (i+1)*deviceEntrySize
		addBlob(entry, []byte(d.Name+"\x00"))
		binary.BigEndian.PutUint64(raw[entry+deviceSizeAt:], uint64(d.Size))
	}
	put(blobsOffsetAt, blobsAt)
	put(blobsSizeAt, len(raw)-blobsAt)
	raw = append(raw, make([]byte, -len(raw)&(SectorSize-1))...)
	if len(raw) > maxHeaderSize {
		return nil, model.Errorf(model.ErrInvalid, "the configuration files exceed %d MiB", maxHeaderSize>>20)
	}
	copy(raw, headerMagic)
	put(versionAt, formatVersion)
	copy(raw[uuidAt:], uuid)
	binary.BigEndian.PutUint64(raw[timeAt:], uint64(h.Time.Unix()))
	put(headerSizeAt, len(raw))
	setChecksum(raw, headerSumAt)
	return raw, nil
}

// rawHeader is a whole header whose checksum is correct.
type rawHeader []byte

func readHeader(r io.Reader) (rawHeader, error) {
	raw := make(rawHeader, blobsAt)
	if err := readFull(r, raw[:len(headerMagic)]); err != nil {
		return nil, err
	}
	if !bytes.HasPrefix(raw, []byte(headerMagic)) {
		return nil, corrupt("it is not a VMA archive")
	}
	if err := readFull(r, raw[len(headerMagic):]); err != nil {
		return nil, err
	}
	size := raw.number(headerSizeAt)
	if size < blobsAt || size > maxHeaderSize {
		return nil, corrupt("the header claims a size of %d bytes", size)
	}
	rest, err := io.ReadAll(io.LimitReader(r, size-blobsAt))
	if err != nil {
		return nil, err
	}
	raw = append(raw, rest...)
	switch {
	case int64(len(raw)) < size:
		return nil, truncated()
	case !setChecksum(raw, headerSumAt):
		return nil, corrupt("the header does not match its checksum")
	case raw.number(versionAt) != formatVersion:
		return nil, model.Errorf(model.ErrInvalid, "VMA version %d is not supported", raw.number(versionAt))
	case raw.number(blobsOffsetAt) < blobsAt || raw.number(blobsOffsetAt)+raw.number(blobsSizeAt) > size:
		return nil, corrupt("the blob buffer is outside the header")
	}
	return raw, nil
}

func (h rawHeader) number(at int) int64 { return int64(binary.BigEndian.Uint32(h[at:])) }

func (h rawHeader) uuid() []byte { return h[uuidAt:timeAt] }

// time returns the creation time, or zero if it is implausible, since JSON has no years beyond 9999.
func (h rawHeader) time() time.Time {
	const limit = 1 << 37 // the year 6325
	if seconds := binary.BigEndian.Uint64(h[timeAt:]); seconds < limit {
		return time.Unix(int64(seconds), 0)
	}
	return time.Time{}
}

// blob follows the pointer at an offset.
func (h rawHeader) blob(pointerAt int) (data []byte, ok bool) {
	blobs := h[h.number(blobsOffsetAt):][:h.number(blobsSizeAt)]
	start := h.number(pointerAt) + 2
	if start == 2 || start > int64(len(blobs)) {
		return nil, false
	}
	end := start + int64(binary.LittleEndian.Uint16(blobs[start-2:]))
	if end > int64(len(blobs)) {
		return nil, false
	}
	return blobs[start:end:end], true
}

func (h rawHeader) name(pointerAt int) (name string, ok bool) {
	data, _ := h.blob(pointerAt) // a missing blob has no terminator
	name, ok = strings.CutSuffix(string(data), "\x00")
	return name, ok && validName(name)
}

func (h rawHeader) files() (map[string][]byte, error) {
	files := map[string][]byte{}
	for i := range tableEntries {
		if h.number(fileNamesAt+4*i) == 0 || h.number(fileDataAt+4*i) == 0 {
			continue
		}
		name, nameOK := h.name(fileNamesAt + 4*i)
		data, dataOK := h.blob(fileDataAt + 4*i)
		if _, repeated := files[name]; repeated || !nameOK || !dataOK {
			return nil, corrupt("entry %d of the table of files is invalid", i)
		}
		files[name] = data
	}
	return files, nil
}

// devices returns the table of devices, and the ID of each.
func (h rawHeader) devices() (devices []Device, ids []int, err error) {
	for id := 1; id < tableEntries; id++ {
		entry := devicesAt + id*deviceEntrySize
		size := binary.BigEndian.Uint64(h[entry+deviceSizeAt:])
		if size == 0 {
			continue
		}
		name, ok := h.name(entry)
		if !ok || size > maxDeviceSize || hasDevice(devices, name) {
			return nil, nil, corrupt("entry %d of the table of devices is invalid", id)
		}
		devices, ids = append(devices, Device{Name: name, Size: int64(size)}), append(ids, id)
	}
	return devices, ids, nil
}
