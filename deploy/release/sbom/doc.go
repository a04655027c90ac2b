// Command sbom prints the software bill of materials of a Go executable in the CycloneDX 1.5 format. Its usage is `sbom
// -version V FILE`, and deploy/release/release.sh calls it.
//
// The list of modules comes from the build information in the executable, not from go.mod. The output is reproducible:
// it contains no timestamp and no random serial number. The command must never need the network.
package main
