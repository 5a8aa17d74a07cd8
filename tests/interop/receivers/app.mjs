// A webhook endpoint and a filter service on Express, with its default body limit of 100 KiB. Prints each batch that it accepts.
import express from "express";
import { rateLimit } from "express-rate-limit";

const accept = (request, response) => {
    console.log(JSON.stringify(request.body));
    response.sendStatus(204);
};

express()
    .use(express.json({ type: ["json", "+json"] }))
    .post("/hook", accept)
    .post("/limited", rateLimit({ windowMs: 3000, limit: 2 }), accept)
    .post("/filter", (request, response) => response.json({ action: request.body.text.includes("casino") ? "refuse" : "pass" }))
    .listen(3000, process.argv[2]);
