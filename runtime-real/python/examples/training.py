"""Trains on a data set that a snapshot pins, and writes checkpoints: `python training.py cairn://demo`."""

import struct
import sys
import uuid

import torch
from torch.utils.data import DataLoader, Dataset

from cairnfs import CairnFileSystem


class Samples(Dataset[torch.Tensor]):
    def __init__(self, fs: CairnFileSystem, url: str) -> None:
        self.fs = fs
        self.paths = list(fs.find(url))

    def __len__(self) -> int:
        return len(self.paths)

    def __getitem__(self, index: int) -> torch.Tensor:
        return torch.tensor(struct.unpack("2f", self.fs.cat_file(self.paths[index])))


if __name__ == "__main__":
    fs, url, run = CairnFileSystem(), sys.argv[1], f"run-{uuid.uuid4().hex[:8]}"
    fs.pipe({f"{url}/samples/{n}": struct.pack("2f", n / 64, n / 32) for n in range(64)})
    samples = Samples(fs, fs.snapshots.create(f"{url}/samples", run))
    fs.rm(f"{url}/samples/1*")  # later changes do not affect the run

    model = torch.nn.Linear(1, 1)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for epoch in range(2):
        for batch in DataLoader(samples, batch_size=8, shuffle=True, num_workers=2):
            optimizer.zero_grad()
            torch.nn.functional.mse_loss(model(batch[:, :1]), batch[:, 1:]).backward()
            optimizer.step()
        with fs.open(f"{url}/{run}/epoch-{epoch}.pt", "wb") as file:  # appears whole or not at all
            torch.save(model.state_dict(), file)

    fs.snapshots.delete(f"{url}/samples", run)
    print(f"trained on {len(samples)} samples; the checkpoints are in {url}/{run}")
