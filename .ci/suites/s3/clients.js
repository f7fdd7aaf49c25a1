// Tests the gateway with the AWS SDK for JavaScript. Called by `.ci/s3-clients`.
const assert = require('assert');
const http = require('http');
const s3 = require('@aws-sdk/client-s3');

const endpoint = new URL(process.env.AWS_ENDPOINT_URL);
const region = process.env.AWS_DEFAULT_REGION;
const client = new s3.S3Client({ region, forcePathStyle: true });
const send = (command, input) => client.send(new s3[`${command}Command`](input));
const text = async (input) => (await send('GetObject', input)).Body.transformToString();

async function main() {
  const Bucket = 'javascript';
  await send('CreateBucket', { Bucket });
  const at = { Bucket, Key: 'photos/ü +&.txt' };
  const { ETag } = await send('PutObject', { ...at, Body: 'hello', Metadata: { colour: 'blue' } });
  assert.equal(await text(at), 'hello');
  await assert.rejects(send('PutObject', { ...at, Body: 'x', IfNoneMatch: '*' }), { name: 'PreconditionFailed' });
  await assert.rejects(send('DeleteObject', { ...at, IfMatch: '"0"' }), { name: 'PreconditionFailed' });
  const { UploadId } = await send('CreateMultipartUpload', at);
  const Body = Buffer.alloc(6 * 1024 * 1024, 'a');
  const part = await send('UploadPart', { ...at, UploadId, PartNumber: 1, Body });
  const MultipartUpload = { Parts: [{ PartNumber: 1, ETag: part.ETag }] };
  for (const _ of ['once', 'again']) await send('CompleteMultipartUpload', { ...at, UploadId, MultipartUpload });
  assert.equal((await send('HeadObject', { ...at, PartNumber: 1 })).ContentLength, Body.length);
  assert.notEqual((await send('HeadObject', at)).ETag, ETag);

  // By default the SDK uses virtual-hosted-style addressing. The gateway's error must tell the user to use path style.
  const lookup = (host, options, done) => (options.all ? done(null, [{ address: endpoint.hostname, family: 4 }]) : done(null, endpoint.hostname, 4));
  const requestHandler = { httpAgent: new http.Agent({ lookup }) };
  const byHost = new s3.S3Client({ region, endpoint: `http://gateway.example:${endpoint.port}`, requestHandler });
  for (const Key of ['marker', 'album/cat.jpg']) {
    await assert.rejects(byHost.send(new s3.PutObjectCommand({ Bucket, Key, Body: 'x' })), /path-style/);
  }

  const listed = await send('ListObjectsV2', { Bucket });
  assert.deepEqual(listed.Contents.map((object) => object.Key), [at.Key]);
  const Delete = { Objects: [{ Key: at.Key }] };
  assert.equal((await send('DeleteObjects', { Bucket, Delete })).Deleted.length, 1);
  await send('DeleteBucket', { Bucket });
  console.log(`aws-sdk-js ${require('@aws-sdk/client-s3/package.json').version}`);
}
main().catch((error) => {
  console.error(error);
  process.exit(1);
});
