package pgformat

import "encoding/binary"

// These offsets and values are those of PageHeaderData (bufpage.h) and GISTPageOpaqueData (gist.h).
const (
	pageChecksumAt = 8
	pageUpperAt    = 14
	pageSpecialAt  = 16
	pageSizeAt     = 18
	pageHeaderSize = 24
	gistOpaqueSize = 16
	gistPageID     = 0xFF81
	gistBuildLSN   = 1
)

// GiSTPageSize returns the page size in bytes if data begins with a complete page of a GiST index, and 0 otherwise.
func GiSTPageSize(data []byte) int {
	if len(data) < pageHeaderSize {
		return 0
	}
	size := int(binary.NativeEndian.Uint16(data[pageSizeAt:]) & 0xFF00)
	special := int(binary.NativeEndian.Uint16(data[pageSpecialAt:]))
	if size == 0 || size > len(data) || special != size-gistOpaqueSize ||
		binary.NativeEndian.Uint16(data[size-2:]) != gistPageID {
		return 0
	}
	return size
}

// ResetGiSTPage resets the LSN and the split sequence number (NSN) of a GiST index page to the values that they have
// after CREATE INDEX. The argument block is the page's number within its fork. If checksums is true, the page's
// checksum is updated too. A page that was never initialized is left unchanged. A page with a wrong checksum is also
// left unchanged, so that PostgreSQL still reports the damage.
func ResetGiSTPage(page []byte, block uint32, checksums bool) {
	order := binary.NativeEndian
	if order.Uint16(page[pageUpperAt:]) == 0 ||
		checksums && order.Uint16(page[pageChecksumAt:]) != pageChecksum(page, block) {
		return
	}
	order.PutUint32(page[0:], 0)
	order.PutUint32(page[4:], gistBuildLSN)
	order.PutUint64(page[len(page)-gistOpaqueSize:], 0)
	if checksums {
		order.PutUint16(page[pageChecksumAt:], pageChecksum(page, block))
	}
}

// checksumSeeds are the initial values of the 32 parallel hashes. They are part of PostgreSQL's on-disk format.
var checksumSeeds = [32]uint32{
	0x5B1F36E9, 0xB8525960, 0x02AB50AA, 0x1DE66D2A, 0x79FF467A, 0x9BB9F8A3, 0x217E7CD2, 0x83E13D2C,
	0xF8D4474F, 0xE39EB970, 0x42C6AE16, 0x993216FA, 0x7B093B5D, 0x98DAFF3C, 0xF718902A, 0x0B1C9CDB,
	0xE58F764B, 0x187636BC, 0x5D7B3BB1, 0xE73DE7DE, 0x92BEC979, 0xCCA6C0B2, 0x304A0979, 0x85AA43D4,
	0x783125BB, 0x6CA8EAA2, 0xE407EAC6, 0x4B5CFC3E, 0x9FBF8C76, 0x15CA20BE, 0xF2CA9FD3, 0x959BD756,
}

// pageChecksum computes the checksum of a data page as specified in PostgreSQL's storage/checksum_impl.h.
func pageChecksum(page []byte, block uint32) uint16 {
	const fnvPrime, zeroRounds = 16777619, 2
	header := [pageChecksumAt + 4]byte(page)
	clear(header[pageChecksumAt : pageChecksumAt+2])
	sums := checksumSeeds
	for i := range len(page)/4 + zeroRounds*len(sums) {
		var word uint32
		if at := 4 * i; at < len(header) {
			word = binary.NativeEndian.Uint32(header[at:])
		} else if at < len(page) {
			word = binary.NativeEndian.Uint32(page[at:])
		}
		mixed := sums[i%len(sums)] ^ word
		sums[i%len(sums)] = mixed*fnvPrime ^ mixed>>17
	}
	result := block
	for _, sum := range sums {
		result ^= sum
	}
	return uint16(result%65535 + 1)
}
