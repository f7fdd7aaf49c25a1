"""S3 versioning and object lock, compared with other servers and used by real clients. Run it with `.ci/s3-versioning`."""
